name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

# In a called workflow, github.workflow is the caller's name, so a push does not displace a nightly run.
concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  static:
    uses: ./.github/workflows/stage.yml
    with:
      stage: static
  default:
    needs: static
    strategy:
      fail-fast: false
      matrix:
        stage: [plain, race, swarm]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
  arm64:
    runs-on: ubuntu-24.04-arm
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
  vuln:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@4a3601121dd01d1626a1e23e37211e3254c1c06c # v6.4.0
        with:
          go-version: "1.27"
          check-latest: true
      - run: make vuln
