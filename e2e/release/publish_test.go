package release

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

// taggedCheckout returns a clone that is ready to publish the release. It lacks the sources, so it cannot build anything.
func taggedCheckout(t *testing.T) string {
	version, dir := releaseVersion(t), t.TempDir()
	root, err := checkout.Root()
	check(t, err)
	run(t, dir, nil, "git", "clone", "--quiet", "--shared", "--no-checkout", "--no-tags", root, ".")
	run(t, dir, nil, "git", "update-ref", "refs/tags/v"+version, "HEAD")
	run(t, root, nil, "cp", "--parents", "deploy/release", "deploy/build.env", "deploy/helm/pontoon/Chart.yaml",
		"cmd/pontoon/internal/cli/version.go", dir)
	run(t, dir, nil, "cp", "--recursive", "--symbolic-link", *distFlag, "dist")
	changelog := "# Changelog\n\n## " + version + "\n\nNew things.\n\n## 0.0.1\n\nOld things.\n"
	check(t, os.WriteFile(filepath.Join(dir, "CHANGELOG.md"), []byte(changelog), 0o600))
	return dir
}

func mustFail(t *testing.T, want, dir string, env []string, args ...string) {
	t.Helper()
	if out, err := command(t, dir, env, args...).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		t.Fatalf("%s: expected a failure with %q, got %v:\n%s", strings.Join(args, " "), want, err, out)
	}
}

// TestPublish: users get exactly the files that the other tests have checked, also after a failed first attempt.
func TestPublish(t *testing.T) {
	dir, version, h := taggedCheckout(t), releaseVersion(t), startHosting(t)
	publish := []string{"deploy/release", "publish", h.address + "/owner"}
	run(t, dir, nil, "deploy/release", "check")
	h.failCharts.Store(true)
	mustFail(t, "403", dir, h.env, publish...)
	if h.current().Tag != "" {
		t.Fatal("the release was announced without its chart")
	}
	h.failCharts.Store(false)
	run(t, dir, h.env, publish...)

	t.Run("image", func(t *testing.T) {
		// The index has the digests of both images, which the download verifies.
		dir := t.TempDir()
		run(t, dir, h.env, "skopeo", "copy", "--all", "--src-creds=user:secret",
			"docker://"+h.address+"/owner/pontoon:"+version, "dir:pulled")
		want := run(t, dir, nil, "skopeo", "inspect", "--raw", "oci-archive:"+artifact(t, "*_image.tar"))
		if got := string(readFile(t, dir, "pulled/manifest.json")); got != want {
			t.Errorf("the registry has the index\n%s\nwant\n%s", got, want)
		}
	})
	t.Run("chart as a dependency", func(t *testing.T) {
		dir, chart := t.TempDir(), artifact(t, "pontoon-*.tgz")
		check(t, os.WriteFile(filepath.Join(dir, "Chart.yaml"), fmt.Appendf(nil, `apiVersion: v2
name: parent
version: 1.0.0
dependencies: [{name: pontoon, version: %s, repository: "oci://%s/owner/charts"}]
`, version, h.registry), 0o600))
		run(t, dir, h.env, "helm", "dependency", "update", "--plain-http", "--skip-refresh")
		run(t, dir, nil, "cmp", chart, "charts/"+filepath.Base(chart))
	})
	t.Run("files", func(t *testing.T) {
		files, err := os.ReadDir(*distFlag)
		check(t, err)
		got, want := h.current(), map[string][sha256.Size]byte{}
		for _, file := range files {
			want[file.Name()] = sha256.Sum256(readFile(t, *distFlag, file.Name()))
		}
		if got.Tag != "v"+version || got.Draft || strings.TrimSpace(got.Body) != "New things." || !maps.Equal(got.checksums, want) {
			t.Errorf("wrong release: %+v\nwant the files %v", got, want)
		}
	})
	t.Run("again", func(t *testing.T) {
		h.writes.Store(0)
		mustFail(t, "already published", dir, h.env, publish...)
		if n := h.writes.Load(); n != 0 {
			t.Errorf("%d requests have changed a published release", n)
		}
	})
}

// TestPublishRejects: a mistake stops the release before anything is uploaded.
func TestPublishRejects(t *testing.T) {
	version, h := releaseVersion(t), startHosting(t)
	const commit = "git -c user.name=test -c user.email=test@example.com commit --quiet --message=later"
	for _, c := range []struct {
		name, script, want string
		early              bool // deploy/release check finds it, before the build
	}{
		{"wrong tag", "git tag -d v" + version + " && git tag v0.0.2", "lacks the tag", true},
		{"chart version", "sed -i 's/^version.*/version: 0.0.1/' deploy/helm/pontoon/Chart.yaml", "invalid version", true},
		{"app version", "sed -i 's/^appVersion.*/appVersion: 0.0.1/' deploy/helm/pontoon/Chart.yaml", "invalid appVersion", true},
		{"unreleased changes", "sed -i '1a ## Unreleased' CHANGELOG.md", `first section "Unreleased"`, true},
		{"no notes", "sed -i /New/d CHANGELOG.md", "is empty", true},
		{"not built", "rm -r dist", "failed to find dist/SHA256SUMS", false},
		{"changed file", "rm dist/sbom.cdx.json && echo {} > dist/sbom.cdx.json", "does not match its checksums", false},
		{"missing file", "rm dist/*arm64.deb", "does not match its checksums", false},
		{"extra file", "touch dist/extra", "does not match its checksums", false},
		{"other commit", commit + " && git tag -f v" + version, "was built from commit", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := taggedCheckout(t)
			run(t, dir, h.env, "sh", "-c", c.script)
			if c.early {
				mustFail(t, c.want, dir, nil, "deploy/release", "check")
			}
			mustFail(t, c.want, dir, h.env, "deploy/release", "publish", h.address+"/owner")
			if n := h.writes.Swap(0); n != 0 {
				t.Errorf("%d requests have uploaded something", n)
			}
		})
	}
}
