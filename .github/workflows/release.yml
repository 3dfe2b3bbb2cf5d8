# Builds the files of a tag, and attaches them to a draft release. It pushes to no registry.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TETRARCH_COMMIT: ${{ github.sha }}

jobs:
  linux:
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: rustup component add llvm-tools
      - run: src/packaging/build.sh --out dist
      # build.sh may have chosen another builder. This also fails if the tag is not the version of the binary.
      - name: Save the image
        run: |
          image=tetrarch:${GITHUB_REF_NAME#v}
          docker build -t "$image" dist/image
          test "$(docker run --rm "$image" --version)" = "${image/:/ }"
          docker save "$image" | gzip >"dist/${image/:/-}-$(uname -m)-image.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.os }}
          path: |
            dist/*.tar.gz
            dist/*.deb

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo build --profile dist --locked
      - run: tar -czf "tetrarch-${GITHUB_REF_NAME#v}-aarch64-macos.tar.gz" LICENSE -C target/dist tetrarch
      - uses: actions/upload-artifact@v7
        with:
          name: macos
          path: tetrarch-*.tar.gz

  clients-and-chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Pack
        run: |
          mkdir dist
          clients=$(tests/clients/install.sh)
          cp "$clients"/python/dist/*.whl dist/
          cp "$clients"/typescript/tetrarch-*.tgz "dist/tetrarch-${GITHUB_REF_NAME#v}-npm.tgz"
          helm package src/packaging/chart
          mv tetrarch-*.tgz "dist/tetrarch-${GITHUB_REF_NAME#v}-chart.tgz"
      - uses: actions/upload-artifact@v7
        with:
          name: clients-and-chart
          path: dist/*

  draft:
    needs: [linux, macos, clients-and-chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: sha256sum tetrarch* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag ./*
        env:
          GH_TOKEN: ${{ github.token }}
