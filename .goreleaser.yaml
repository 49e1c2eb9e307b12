# The archives and Debian packages. Run it through deploy/release, on linux/amd64, which sets the variables of
# deploy/build.env and writes the input files in bin/release and dist.
version: 2
project_name: pontoon
dist: bin/release/goreleaser

snapshot:
  version_template: "{{ .Env.PONTOON_VERSION }}"

builds:
  - id: cgo
    main: ./cmd/pontoon
    targets: [linux_amd64]
    env: [CGO_ENABLED=1]
    flags: [-trimpath, "-tags={{ .Env.STATIC_TAGS }}"]
    ldflags: ["{{ .Env.STATIC_LDFLAGS }}"]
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
    files:
      - LICENSE
      - README.md
      - CHANGELOG.md
      - SECURITY.md
      - docs
      - deploy/systemd
      - deploy/monitoring
      - {src: bin/release/THIRD_PARTY_NOTICES, strip_parent: true}
      - {src: dist/sbom.cdx.json, strip_parent: true}
    format_overrides:
      - {goos: windows, formats: [zip]}

nfpms:
  - formats: [deb]
    file_name_template: "pontoon_{{ .Version }}_{{ .Arch }}"
    homepage: https://github.com/pontoon-kv/pontoon
    maintainer: The Pontoon authors <pontoon-kv@users.noreply.github.com>
    license: Apache-2.0
    section: database
    description: |-
      etcd-compatible key-value store that scales out
      Pontoon splits the keyspace into ranges, each its own Raft group, and
      serves them to unmodified etcd v3 clients as one store.
    contents:
      - {src: bin/release/pontoon.service, dst: /usr/lib/systemd/system/pontoon.service, file_info: {mode: 0644}}
      - {src: deploy/systemd/pontoon.sysusers, dst: /usr/lib/sysusers.d/pontoon.conf, file_info: {mode: 0644}}
      - {src: deploy/systemd/pontoon.env, dst: /etc/pontoon/pontoon.env, type: config|noreplace, file_info: {mode: 0600}}
      - {src: deploy/debian/needrestart.conf, dst: /etc/needrestart/conf.d/pontoon.conf, type: config|noreplace, file_info: {mode: 0644}}
      # Not where systemd reads it: installing the package must not migrate an etcd.
      - {src: bin/release/pontoon.conf, dst: /usr/share/pontoon/etcd.service.d/pontoon.conf, file_info: {mode: 0644}}
      - {src: LICENSE, dst: /usr/share/doc/pontoon/copyright, file_info: {mode: 0644}}
      - {src: bin/release/THIRD_PARTY_NOTICES, dst: /usr/share/doc/pontoon/THIRD_PARTY_NOTICES, file_info: {mode: 0644}}
      - {src: dist/sbom.cdx.json, dst: /usr/share/doc/pontoon/sbom.cdx.json, file_info: {mode: 0644}}
    scripts:
      postinstall: deploy/debian/postinst
      preremove: deploy/debian/prerm

# deploy/release writes SHA256SUMS, which also covers the image and the chart.
checksum:
  disable: true
