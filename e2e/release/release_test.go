package release

import (
	"bufio"
	"context"
	"flag"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

var distFlag = flag.String("release.dist", "", "the `directory` that deploy/release has filled")

// artifact returns the one file of the release that matches a pattern.
func artifact(t *testing.T, pattern string) string {
	t.Helper()
	if *distFlag == "" {
		t.Skip("runs only with -release.dist")
	}
	files, err := filepath.Glob(filepath.Join(*distFlag, pattern))
	if err != nil || len(files) != 1 {
		t.Fatalf("expected one %s, got %v: %v", pattern, files, err)
	}
	return files[0]
}

// run runs a command in a directory, with additional environment variables, and returns its output.
func run(t *testing.T, dir string, env []string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

func TestChecksums(t *testing.T) {
	sums := artifact(t, "SHA256SUMS")
	verified := run(t, *distFlag, nil, "sha256sum", "--check", sums)
	for _, pattern := range []string{
		"*linux_amd64.tar.gz", "*linux_arm64.tar.gz", "*darwin_arm64.tar.gz", "*windows_amd64.zip", "*amd64.deb", "*arm64.deb",
	} {
		if name := filepath.Base(artifact(t, pattern)); !strings.Contains(verified, name+": OK") {
			t.Errorf("%s has no checksum", name)
		}
	}
}

func TestDebianPackage(t *testing.T) {
	deb, root := artifact(t, "*amd64.deb"), t.TempDir()
	run(t, root, nil, "dpkg-deb", "--extract", deb, root)
	unit, err := os.ReadFile(filepath.Join(root, "usr/lib/systemd/system/pontoon.service"))
	if err != nil {
		t.Fatal(err)
	}
	path := func(setting string) string {
		m := regexp.MustCompile(`(?m)^` + setting + `=(\S+)`).FindSubmatch(unit)
		if m == nil {
			t.Fatalf("the unit has no %s", setting)
		}
		return filepath.Join(root, string(m[1]))
	}
	if _, err := os.Stat(path("EnvironmentFile")); err != nil {
		t.Error(err)
	}
	bin, version := path("ExecStart"), run(t, root, nil, "dpkg-deb", "--field", deb, "Version")
	if got := run(t, root, nil, bin, "version"); !strings.Contains(got, "pontoon Version: "+version+"\n") {
		t.Errorf("the package has version %s, and its binary says:\n%s", version, got)
	}
	checkDev(t, bin)
}

// TestGoInstall installs the commit that is checked out, with the checkout standing in for its public URL.
func TestGoInstall(t *testing.T) {
	artifact(t, "SHA256SUMS")
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	const module = "github.com/pontoon-kv/pontoon"
	dir, commit := t.TempDir(), run(t, root, nil, "git", "rev-parse", "HEAD")
	run(t, dir, nil, "git", "init", "--quiet", "--bare", "--initial-branch=main", "origin")
	run(t, root, nil, "git", "push", "--quiet", filepath.Join(dir, "origin"), "HEAD:refs/heads/main")
	run(t, dir, []string{
		"GOBIN=" + dir, "GOPRIVATE=" + module, "GIT_ALLOW_PROTOCOL=file", "GIT_CONFIG_COUNT=1",
		"GIT_CONFIG_KEY_0=url.file://" + filepath.Join(dir, "origin") + ".insteadOf", "GIT_CONFIG_VALUE_0=https://" + module,
	}, "go", "install", module+"/cmd/pontoon@"+commit)
	checkDev(t, filepath.Join(dir, "pontoon"))
}

// checkDev starts pontoon dev in an empty directory, and checks that it serves a put, a get and the console.
func checkDev(t *testing.T, bin string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	cmd := exec.CommandContext(ctx, bin, "dev", "--client-port=0", "--data-dir=data")
	cmd.Dir, cmd.Stderr = t.TempDir(), os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	defer func() { cancel(); _ = cmd.Wait() }()
	if err != nil {
		t.Fatal(err)
	}
	var base string
	for lines := bufio.NewScanner(stdout); base == "" && lines.Scan(); {
		base = regexp.MustCompile(`http://127\.0\.0\.1:\d+`).FindString(lines.Text())
	}
	fetch := func(method, path, body string) string {
		req, err := http.NewRequestWithContext(ctx, method, base+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = resp.Body.Close() }()
		text, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s: %v\n%s", path, resp.Status, err, text)
		}
		return string(text)
	}
	fetch(http.MethodPost, "/v3/kv/put", `{"key": "aw==", "value": "dmFsdWU="}`)
	if got := fetch(http.MethodPost, "/v3/kv/range", `{"key": "aw=="}`); !strings.Contains(got, "dmFsdWU=") {
		t.Errorf("the key was not stored: %s", got)
	}
	page := fetch(http.MethodGet, "/console/", "")
	script := regexp.MustCompile(`<script[^>]* src="(?:\./|/console/)?([^"]+)"`).FindStringSubmatch(page)
	if script == nil || fetch(http.MethodGet, "/console/"+script[1], "") == "" {
		t.Errorf("the console has no script:\n%s", page)
	}
}
