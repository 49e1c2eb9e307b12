name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      full:
        description: Run the stages at their full sizes, as before tagging a release
        type: boolean

permissions:
  contents: read

concurrency:
  group: nightly-${{ github.ref }}

jobs:
  # Vulnerabilities are also published while the code does not change.
  ci:
    uses: ./.github/workflows/ci.yml
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          stages=$(.ci/run --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "stages=$stages" >> "$GITHUB_OUTPUT"
        env:
          CI_FULL: ${{ inputs.full && '1' || '' }}
  # .ci/run extended, with a job for each stage: together they could exceed a job's time limit.
  extended:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
      full: ${{ inputs.full || false }}
  # Tests cannot reserve ports on macOS, so this job can fail by chance, and gates neither changes nor releases.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@4a3601121dd01d1626a1e23e37211e3254c1c06c # v6.4.0
        with:
          go-version: "1.27"
          check-latest: true
      - run: go test -count=1 ./...
        env:
          CGO_ENABLED: "0" # as in the released binary
          TMPDIR: /tmp # the default is too long for the paths of Unix sockets
  # The simulations patch the source of Go's runtime (e2e/internal/simulate/overlay.go), which any Go release can break.
  newest-go:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        stage: [tests, swarm, sim]
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@4a3601121dd01d1626a1e23e37211e3254c1c06c # v6.4.0
        with:
          go-version: stable
          check-latest: true
          cache: false
      - run: .ci/run "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}
