# The release artifacts. Run it through deploy/release, on linux/amd64, which sets the variables of deploy/build.env.
version: 2
project_name: pontoon

snapshot:
  version_template: "{{ .Env.PONTOON_VERSION }}"

before:
  hooks:
    # The unit in deploy/ is for a binary that was installed by hand.
    - sh -c "mkdir -p bin && sed s,/usr/local/bin/,/usr/bin/, deploy/systemd/pontoon.service > bin/pontoon.service"

builds:
  - id: cgo
    main: ./cmd/pontoon
    targets: [linux_amd64]
    env: [CGO_ENABLED=1]
    flags: [-trimpath, "-tags={{ .Env.STATIC_TAGS }}"]
    ldflags: ["{{ .Env.STATIC_LDFLAGS }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"
    hooks:
      # These run once, because this build has one target. They cannot run earlier, when dist/ must be empty.
      post:
        - go run ./deploy/internal/thirdparty -version {{ .Version }} -notices dist/THIRD_PARTY_NOTICES -sbom dist/sbom.cdx.json
        - helm package deploy/helm/pontoon --version {{ .Version }} --app-version {{ .Version }} --destination dist
        - deploy/image/build dist/image/amd64/out amd64
        - deploy/image/build dist/image/arm64/out arm64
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
      - {src: dist/THIRD_PARTY_NOTICES, strip_parent: true}
      - {src: dist/sbom.cdx.json, strip_parent: true}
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
      - {src: dist/THIRD_PARTY_NOTICES, dst: /usr/share/doc/pontoon/THIRD_PARTY_NOTICES, file_info: {mode: 0644}}
      - {src: dist/sbom.cdx.json, dst: /usr/share/doc/pontoon/sbom.cdx.json, file_info: {mode: 0644}}
    scripts:
      postinstall: deploy/debian/postinst
      preremove: deploy/debian/prerm

# The files that the hooks above have built replace the Dockerfile's first stage, as in the deployment tests. With
# provenance, each image would be a manifest list itself, which docker manifest cannot combine.
dockers:
  - ids: [cgo]
    goarch: amd64
    image_templates: [&amd64 "ghcr.io/pontoon-kv/pontoon:{{ .Version }}-amd64"]
    dockerfile: deploy/image/Dockerfile
    use: buildx
    build_flag_templates:
      - --platform=linux/amd64
      - --build-context=build={{ .Env.PWD }}/dist/image/amd64
      - --provenance=false
      - --label=org.opencontainers.image.source=https://github.com/pontoon-kv/pontoon
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
  - ids: [cross]
    goarch: arm64
    image_templates: [&arm64 "ghcr.io/pontoon-kv/pontoon:{{ .Version }}-arm64"]
    dockerfile: deploy/image/Dockerfile
    use: buildx
    build_flag_templates:
      - --platform=linux/arm64
      - --build-context=build={{ .Env.PWD }}/dist/image/arm64
      - --provenance=false
      - --label=org.opencontainers.image.source=https://github.com/pontoon-kv/pontoon
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}

docker_manifests:
  - name_template: "ghcr.io/pontoon-kv/pontoon:{{ .Version }}"
    image_templates: [*amd64, *arm64]

checksum:
  name_template: SHA256SUMS
  extra_files: &extra
    - glob: dist/pontoon-*.tgz
    - glob: dist/sbom.cdx.json

release:
  prerelease: auto
  extra_files: *extra
