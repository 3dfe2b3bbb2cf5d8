name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run needs Debian's packages, root, and loop devices.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
      volumes: ["/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the rolling upgrade builds the last release
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20 # Debian 12 has only 18
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.90-bookworm # rust-version in Cargo.toml
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo check --workspace --all-targets --locked --features planted-bugs
