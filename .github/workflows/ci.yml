name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      name:
        description: What runs, for the group of concurrency and the results of a failure.
        type: string
        required: true
      run:
        description: The commands that replace .ci/run.
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: ci-${{ inputs.name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.run && 300 || 90 }}
    container:
      # The instruction counts belong to this compiler.
      image: rust:1.100.1-bookworm
      # Tests create namespaces, mounts and loop devices, and need IPv6 on loopback.
      options: --privileged --init --shm-size=2g --sysctl net.ipv6.conf.all.disable_ipv6=0
    steps:
      - uses: actions/checkout@v7
        with:
          # The checks of upgrades need the commit in .ci/released.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - run: ${{ inputs.run || 'bash .ci/run' }}
        shell: bash
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.name || 'run' }}
          path: target/torture
          if-no-files-found: ignore
