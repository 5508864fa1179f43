# Checks whose result can change without a commit, or that take too long for each one.
name: Scheduled

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  xtask:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command:
          - advisories
          - experiment seeds node --times 60
          - experiment seeds cluster --times 60
          - experiment seeds pulsar --times 60
          - experiment seeds tables --times 60
          - experiment seeds links --times 20
          - experiment upgrade --from 0.3.0
          - experiment upgrade --from 0.4.0
          - conformance pulsar
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade builds the last release from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: scheduled-${{ strategy.job-index }}
      - run: cargo xtask ${{ matrix.command }}

  fresh-inputs:
    name: ${{ matrix.command }} with fresh inputs
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command:
          - test
          - ci e2e packages
          - release nightly
          - release worst-clients seeds upgrade
          - release faults
          - release bookies
          - release containers
          - release year
    env:
      # The stages run on the binary of the packages, and `cargo install` optimises.
      XTASK_PROFILE: full
      PROPTEST_RNG_SEED: ${{ github.run_id }}
      PROPTEST_CASES: "2000"
      THETIS_E2E_SEED: ${{ github.run_id }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: fresh-inputs-${{ strategy.job-index }}
      - if: matrix.command == 'test'
        run: cargo xtask test
      # As in ci.yml: without root, some tests of a stage skip themselves, which fails the run.
      - if: matrix.command != 'test'
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask ${{ matrix.command }}
      - name: Hand the files back for the cache
        if: always()
        run: sudo chown --recursive "$USER" . ~/.cargo

  features:
    name: the binary without its features
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
        with:
          cache: features
      - run: |
          for features in "" registry tables; do
            cargo clippy --no-default-features --features "$features" -- -D warnings
          done

  macos:
    name: the library compiles for macOS
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RUSTFLAGS: -D warnings
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
        with:
          cache: macos
      - run: rustup target add aarch64-apple-darwin
      - run: cargo check -p thetis --no-default-features --target aarch64-apple-darwin
      # The C code of zstd and ring needs a compiler for macOS. These settings replace their build scripts, by their key `links`.
      - run: >-
          cargo check -p thetis --target aarch64-apple-darwin
          --config 'target.aarch64-apple-darwin.zstd.rustc-link-lib=[]'
          --config 'target.aarch64-apple-darwin.ring_core_0_17_14_.rustc-link-lib=[]'

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      RUSTUP_TOOLCHAIN: nightly
    defaults:
      run:
        working-directory: fuzz
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
        with:
          cache: fuzz
      - run: cargo install --locked cargo-fuzz
      - run: cargo run --example seed
      - name: Five minutes for each target
        run: |
          status=0
          targets=$(cargo fuzz list)
          for target in $targets; do
            cargo fuzz run --features libfuzzer -s none "$target" -- -max_total_time=300 -len_control=0 || status=1
          done
          exit $status
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failing-inputs
          path: fuzz/artifacts
