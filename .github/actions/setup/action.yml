name: Set up
description: Installs the Rust toolchain named in RUSTUP_TOOLCHAIN and the other languages, and restores what an earlier run compiled and installed

inputs:
  cache:
    description: Jobs with the same name here share a cache
    required: true

runs:
  using: composite
  steps:
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt,rust-docs
      shell: bash
    - uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/clients/go/go.mod
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: "26"
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        # Compiling the S3 server takes minutes; the other tools are only downloaded.
        cache-directories: .tools/s3
