name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  # Vulnerabilities are also published while the code does not change.
  ci:
    uses: ./.github/workflows/ci.yml
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "stages=$(.ci/run --list | jq --raw-input --null-input --compact-output '[inputs]')" >> "$GITHUB_OUTPUT"
        env:
          CI_FULL: ${{ github.ref_type == 'tag' && '1' || '' }}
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
      full: ${{ github.ref_type == 'tag' }} # a release
