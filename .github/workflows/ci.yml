# The same stages as `.ci/run`, each on a machine of its own. CONTRIBUTING.md describes them.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: cargo xtask test

  stage:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        stage: [size, lint, e2e, packages, bench, sim, spec]
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.stage }}
      # Tests that mount disks or make namespaces skip themselves without root, which fails the run.
      - name: cargo xtask ci ${{ matrix.stage }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask ci ${{ matrix.stage }}
      - name: Hand the files back for the cache
        if: always()
        run: sudo chown --recursive "$USER" . ~/.cargo
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-logs-${{ matrix.stage }}
          path: |
            target/debug/test-logs
            target/random-faults
          if-no-files-found: ignore
