# Habits. Everything here also works as plain go commands; see README.md.
GO ?= go

.PHONY: build test test-long ci ci-quick ci-extended search race lint vuln generate proto bench smoke chaos compare release manifests reference

build:            ## the binary, at bin/pontoon
	$(GO) build -buildvcs=auto -o bin/pontoon ./cmd/pontoon

test:             ## what the README promises
	$(GO) test ./...

test-long:        ## also the long tests, with the full seed counts
	TEST_LONG=1 $(GO) test -timeout 30m ./...

ci:               ## everything that a change must pass
	.ci/run

ci-quick:         ## the static checks, and tests for the changed packages
	.ci/run quick

ci-extended:      ## the slow checks; a release needs .ci/run full
	.ci/run extended

search:           ## fresh seeds and fuzzing, from where the last search stopped; MINUTES=15
	.ci/run search $(MINUTES)

race:             ## the race detector on the packages with protocols
	.ci/run race

lint:
	test -z "$$(gofmt -l .)"
	$(GO) vet ./...
	$(GO) fix -diff ./...
	$(GO) run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...

vuln:             ## known vulnerabilities in dependencies (needs access to Go's vulnerability database)
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...

generate:         ## rewrite all generated and golden files
	.ci/generate

proto manifests:  ## only that step of generate
	.ci/generate $@

reference:        ## only the golden files, which include docs/reference
	.ci/generate golden

bench:
	$(GO) test -run '^$$' -bench . ./...

chaos:            ## kill nodes of a real cluster under load, check what clients saw
	$(GO) test ./e2e/chaos -count=1 -v -run TestKillNodes -chaos.duration=2m -chaos.recovery=3s

smoke:            ## the real etcdctl against pontoon dev
	.ci/run smoke

compare:          ## side by side with etcd under its own benchmark
	cd e2e/peers && $(GO) run ./speed load

release:          ## archives, Debian packages, the image, the Helm chart and an SBOM, in dist/
	deploy/release
