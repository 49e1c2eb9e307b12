# Release archives, checksums and Debian packages. `make release` builds them into dist/ on linux/amd64.
version: 2
project_name: pontoon

snapshot:
  version_template: "{{ .Env.PONTOON_VERSION }}"

before:
  hooks:
    # The unit in deploy/ is for a binary that was installed by hand.
    - sh -c "mkdir -p bin && sed s,/usr/local/bin/,/usr/bin/, deploy/systemd/pontoon.service > bin/pontoon.service"

builds:
  # With cgo the storage engine keeps its cache off the Go heap. Static, so that any distribution runs it.
  - id: cgo
    main: ./cmd/pontoon
    targets: [linux_amd64]
    env: [CGO_ENABLED=1]
    flags: [-trimpath]
    tags: [netgo, osusergo]
    ldflags: [-s -w -linkmode external -extldflags -static]
    mod_timestamp: "{{ .CommitTimestamp }}"
  - id: cross
    main: ./cmd/pontoon
    targets: [linux_arm64, darwin_arm64, windows_amd64]
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - name_template: "pontoon_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    wrap_in_directory: true
    files: [LICENSE, README.md, CHANGELOG.md, docs, deploy/systemd, deploy/monitoring]
    format_overrides:
      - {goos: windows, formats: [zip]}

nfpms:
  - formats: [deb]
    file_name_template: "{{ .ConventionalFileName }}"
    homepage: https://github.com/pontoon-kv/pontoon
    maintainer: The Pontoon authors <pontoon-kv@users.noreply.github.com>
    license: Apache-2.0
    section: database
    description: |-
      etcd-compatible key-value store that scales out
      Pontoon splits the keyspace into ranges, each its own Raft group, and
      serves them to unmodified etcd v3 clients as one store.
    contents:
      - {src: bin/pontoon.service, dst: /usr/lib/systemd/system/pontoon.service, file_info: {mode: 0644}}
      - {src: deploy/systemd/pontoon.sysusers, dst: /usr/lib/sysusers.d/pontoon.conf, file_info: {mode: 0644}}
      - {src: deploy/systemd/pontoon.env, dst: /etc/pontoon/pontoon.env, type: config|noreplace, file_info: {mode: 0600}}
      - {src: LICENSE, dst: /usr/share/doc/pontoon/copyright, file_info: {mode: 0644}}
    scripts:
      postinstall: deploy/debian/postinst
      preremove: deploy/debian/prerm

checksum:
  name_template: SHA256SUMS

changelog:
  disable: true

release:
  disable: true
