name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  # This takes seconds, and the checks take hours.
  version:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: deploy/release check
      - id: list
        shell: bash
        run: |
          stages=$(.ci/run --list repeatable | jq --raw-input --null-input --compact-output '[inputs]')
          echo "stages=$stages" >> "$GITHUB_OUTPUT"
  ci:
    needs: version
    uses: ./.github/workflows/ci.yml
  repeatable:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.version.outputs.stages) }}
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
      full: true
  # Uploads the files that the stage "release" has built and tested, with the tools that it has used.
  publish:
    needs: [ci, repeatable]
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-bookworm
    permissions:
      contents: write
      packages: write
    outputs:
      image: ${{ steps.upload.outputs.image }}
      chart: ${{ steps.upload.outputs.chart }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run --tools release
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
          path: dist
      - id: upload
        run: deploy/release publish ghcr.io/pontoon-kv
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.GITHUB_TOKEN }}
  # Records build provenance. As a separate job it can be rerun after the release is published, and runs none of our code.
  attest:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
          path: dist
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-path: dist/*
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ghcr.io/pontoon-kv/pontoon
          subject-digest: ${{ needs.publish.outputs.image }}
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ghcr.io/pontoon-kv/charts/pontoon
          subject-digest: ${{ needs.publish.outputs.chart }}
