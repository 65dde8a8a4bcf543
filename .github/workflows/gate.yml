# Runs .ci/run for each push and pull request. docs/testing.md describes it.
name: Gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build an image with Debian 12, Rust and Node.js
        run: deploy/container/dist.sh TOOL=docker ARCH=x86_64 toolchain
      # The tests create network namespaces, tunnels and file systems, so the container is privileged.
      - name: Run the gate
        run: |
          docker run --rm --init --privileged -v "$PWD:/source:ro" -w /source cvlan-toolchain sh -ec '
            git config --global safe.directory "*"
            rustup component add clippy rustfmt
            .ci/run'
