name: Stage

on:
  workflow_call:
    inputs:
      stage:
        description: An argument of .ci/run
        type: string
        required: true
      base:
        description: The commit against which mutants and fuzz targets are selected (default is the latest release)
        type: string
      full:
        description: Run the stage at its full size
        type: boolean

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The stages install their tools (see .ci/tools), and some tests create network and mount namespaces.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compatibility tests build earlier releases
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: /go/pkg/mod
          key: modules-${{ hashFiles('**/go.sum') }}
          restore-keys: modules-
      - run: .ci/run "$STAGE"
        env:
          STAGE: ${{ inputs.stage }}
          CI_BASE: ${{ inputs.base }}
          CI_FULL: ${{ inputs.full && '1' || '' }}
      - name: Keep the tested files for publishing
        if: inputs.stage == 'release' && github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error
          compression-level: 0
          overwrite: true # if the job is repeated
      - name: Keep the inputs that failed a fuzz target
        if: failure() && inputs.stage == 'fuzz'
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz"
