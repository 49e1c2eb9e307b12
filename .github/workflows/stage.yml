name: Stage

on:
  workflow_call:
    inputs:
      stage:
        description: An argument of .ci/run
        type: string
        required: true
      base:
        description: The commit against which mutants are selected (default is the latest release)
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
      image: golang:1.27-bookworm
      options: --init --privileged
    env:
      STAGE: ${{ inputs.stage }}
      GOCACHE: /go/pkg/build # next to the module cache, so that one archive has both
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0 # the compatibility tests build earlier releases
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Choose the cache
        id: build
        run: |
          case $STAGE in
            race*) kind=race ;;
            sim* | *swarm | search | coverage) kind=simulation ;;
            *) kind=plain ;;
          esac
          printf '%s\n' "kind=$kind" "prefix=$kind-$(go env GOVERSION)" "day=$(date -u +%F)" >> "$GITHUB_OUTPUT"
      - id: cache
        if: inputs.stage != 'release' # the published files are built from source alone
        uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: /go/pkg
          key: ${{ steps.build.outputs.prefix }}-${{ hashFiles('go.sum') }}-${{ steps.build.outputs.day }}
          restore-keys: ${{ steps.build.outputs.prefix }}-${{ hashFiles('go.sum') }}-
      - name: Continue the last search on main
        if: inputs.stage == 'search'
        uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: .git/ci-search
          key: search-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: search-
      - run: go clean -testcache # reuse compiled packages, but run every test
      - run: .ci/run "$STAGE"
        env:
          CI_BASE: ${{ inputs.base }}
          CI_FULL: ${{ inputs.full && '1' || '' }}
          SEARCH_MINUTES: ${{ github.event_name == 'pull_request' && '30' || '120' }}
      - if: always() && inputs.stage == 'search' && github.ref == 'refs/heads/main'
        uses: actions/cache/save@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: .git/ci-search
          key: search-${{ github.run_id }}-${{ github.run_attempt }}
      # Only the three default jobs save a cache, on main and once a day, because a repository's cache space is limited.
      - if: github.ref == 'refs/heads/main' && inputs.stage == steps.build.outputs.kind && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: /go/pkg
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - name: Keep the tested files for publishing
        if: inputs.stage == 'release' && github.ref_type == 'tag'
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist
          path: dist
          if-no-files-found: error
          compression-level: 0
          overwrite: true # if the job is repeated
      - name: Keep the inputs that failed a fuzz target
        if: failure() && inputs.stage == 'search'
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz"
