name: Changed

on:
  pull_request:

permissions:
  contents: read

concurrency:
  group: changed-${{ github.ref }}
  cancel-in-progress: true

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          stages=$(.ci/changed "origin/$GITHUB_BASE_REF" | jq --raw-input --null-input --compact-output '[inputs]')
          echo "stages=$stages" >> "$GITHUB_OUTPUT"
  extended:
    needs: list
    if: needs.list.outputs.stages != '[]'
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
      base: origin/${{ github.base_ref }}
