# Habits. Everything here also works as plain go commands; see README.md.
GO ?= go

.PHONY: build test test-long ci ci-quick ci-extended race lint vuln proto bench smoke chaos compare release manifests reference

build:            ## the binary, at bin/pontoon
	$(GO) build -buildvcs=auto -o bin/pontoon ./cmd/pontoon

test:             ## what the README promises
	$(GO) test ./...

test-long:        ## also the long tests, with the full seed counts
	TEST_LONG=1 $(GO) test -timeout 30m ./...

ci:               ## everything that a change must pass
	.ci/run

ci-quick:         ## lint and tests for the changed packages
	.ci/run quick

ci-extended:      ## the slow checks; a release needs .ci/run full
	.ci/run extended

race:             ## the race detector on everything concurrent
	.ci/run race

lint:
	test -z "$$(gofmt -l .)"
	$(GO) vet ./...
	$(GO) run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...

vuln:             ## known vulnerabilities in dependencies (needs access to Go's vulnerability database)
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...

proto:            ## regenerate proto/pontoonpb (needs protoc 3.21 and the two plugins named here)
	GOBIN=$(CURDIR)/bin $(GO) install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.11
	GOBIN=$(CURDIR)/bin $(GO) install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
	PATH=$(CURDIR)/bin:$$PATH protoc -I proto/pontoonpb --go_out=. --go_opt=module=github.com/pontoon-kv/pontoon \
		--go-grpc_out=. --go-grpc_opt=module=github.com/pontoon-kv/pontoon proto/pontoonpb/*.proto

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

manifests:        ## regenerate deploy/kubernetes from the Helm chart (needs Helm)
	cp deploy/monitoring/dashboard.json deploy/monitoring/rules.yml deploy/helm/pontoon/files
	deploy/kubernetes/generate

reference:        ## regenerate docs/reference from the code
	$(GO) test ./cmd/pontoon ./cmd/pontoon/internal/admincmd ./cmd/pontoon/internal/servercmd ./router/internal/gateway \
		./placement/overview -run Reference -golden.update
