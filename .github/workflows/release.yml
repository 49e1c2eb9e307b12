name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # This takes seconds, and the checks take hours.
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: deploy/release check
  checks:
    needs: version
    uses: ./.github/workflows/nightly.yml
  # Uploads the files that the stage "release" has built and tested, with the tools that it has used.
  publish:
    needs: checks
    runs-on: ubuntu-24.04
    container:
      image: golang:1.26-bookworm
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run --tools release
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - run: deploy/release publish ghcr.io/pontoon-kv
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.GITHUB_TOKEN }}
