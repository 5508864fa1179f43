name: Set up
description: Installs the Rust toolchain named in RUSTUP_TOOLCHAIN, and restores what an earlier run compiled and installed

inputs:
  cache:
    description: Jobs with the same name here share a cache
    required: true

runs:
  using: composite
  steps:
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt,rust-docs
      shell: bash
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        # Compiling the S3 server takes minutes; the other tools are only downloaded.
        cache-directories: .tools/s3
