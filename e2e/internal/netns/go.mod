// A module of its own, so that its users do not inherit the requirements of the main module.
module github.com/pontoon-kv/pontoon/e2e/internal/netns

go 1.27.0

require golang.org/x/sys v0.51.0
