package release

import (
	"archive/zip"
	"bufio"
	"bytes"
	"context"
	"debug/buildinfo"
	"encoding/json"
	"flag"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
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

// releaseVersion returns the version in the names of the release's files.
func releaseVersion(t *testing.T) string {
	t.Helper()
	return strings.TrimSuffix(strings.TrimPrefix(filepath.Base(artifact(t, "pontoon-*.tgz")), "pontoon-"), ".tgz")
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path ...string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(path...))
	check(t, err)
	return data
}

// command prepares a command in a directory, with additional environment variables.
func command(t *testing.T, dir string, env []string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	return cmd
}

// serve runs a server until the test ends, and waits until a URL answers with status 200.
func serve(t *testing.T, url string, args ...string) {
	t.Helper()
	var log bytes.Buffer
	cmd := command(t, t.TempDir(), nil, args...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &log, &log, time.Minute
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // buildah passes it on
	check(t, cmd.Start())
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	t.Cleanup(func() {
		if <-exited; t.Failed() {
			t.Logf("%s:\n%s", cmd, &log)
		}
	})
	client := http.Client{Timeout: 10 * time.Second}
	for timeout := time.After(3 * time.Minute); ; {
		if resp, err := client.Get(url); err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return
			}
		}
		select {
		case <-exited:
			t.Fatalf("%s has exited: %v", args[0], cmd.ProcessState)
		case <-timeout:
			t.Fatalf("%s is not ready", url)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// run runs a command that must succeed, and returns its output.
func run(t *testing.T, dir string, env []string, args ...string) string {
	t.Helper()
	out, err := command(t, dir, env, args...).CombinedOutput()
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
		"*_image.tar", "pontoon-*.tgz", "sbom.cdx.json",
	} {
		t.Run(pattern, func(t *testing.T) {
			if name := filepath.Base(artifact(t, pattern)); !strings.Contains(verified, name+": OK") {
				t.Errorf("%s has no checksum", name)
			}
		})
	}
}

// TestThirdParty: the notices and the SBOM in each archive name every module that its binary was linked with.
func TestThirdParty(t *testing.T) {
	for _, platform := range []string{"linux_amd64", "linux_arm64", "darwin_arm64", "windows_amd64"} {
		t.Run(platform, func(t *testing.T) {
			files := unpack(t, artifact(t, "pontoon_*_"+platform+".*"))
			read := func(pattern string) []byte {
				names, _ := fs.Glob(files, "*/"+pattern)
				if len(names) != 1 {
					t.Fatalf("expected one %s, got %v", pattern, names)
				}
				text, err := fs.ReadFile(files, names[0])
				if err != nil {
					t.Fatal(err)
				}
				return text
			}
			info, err := buildinfo.Read(bytes.NewReader(read("pontoon*")))
			if err != nil {
				t.Fatal(err)
			}
			var sbom struct {
				Components []struct{ Name, Version string }
			}
			if err := json.Unmarshal(read("sbom.cdx.json"), &sbom); err != nil {
				t.Fatal(err)
			}
			want := []string{"stdlib " + info.GoVersion + ":", "preact ", "uplot "}
			for _, m := range info.Deps {
				want = append(want, m.Path+" "+m.Version+":")
			}
			var listed strings.Builder
			for _, c := range sbom.Components {
				listed.WriteString("\n" + c.Name + " " + c.Version + ":")
			}
			for file, text := range map[string]string{"SBOM": listed.String(), "notices": string(read("THIRD_PARTY_NOTICES"))} {
				for _, component := range want {
					if !strings.Contains(text, "\n"+component) {
						t.Errorf("%s is missing from the %s", component, file)
					}
				}
			}
		})
	}
}

// unpack returns the files of a zip or tar archive.
func unpack(t *testing.T, archive string) fs.FS {
	t.Helper()
	if filepath.Ext(archive) != ".zip" {
		dir := t.TempDir()
		run(t, dir, nil, "tar", "-xzf", archive)
		return os.DirFS(dir)
	}
	files, err := zip.OpenReader(archive)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = files.Close() })
	return files
}

// TestChart: the packaged chart has the monitoring files, which are links in the source, and uses the release's image.
func TestChart(t *testing.T) {
	chart, version := artifact(t, "pontoon-*.tgz"), releaseVersion(t)
	out := run(t, t.TempDir(), nil, "helm", "template", "pontoon", chart, "--kube-version=1.30.0", "--set=monitoring.enabled=true")
	for _, want := range []string{"alert: PontoonNoSequencer", "image: ghcr.io/pontoon-kv/pontoon:" + version + "\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in:\n%s", want, out)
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

	dropIn := readFile(t, root, "usr/share/pontoon/etcd.service.d/pontoon.conf")
	if !bytes.Contains(dropIn, []byte("\nExecStart="+strings.TrimPrefix(bin, root)+" server\n")) {
		t.Errorf("the drop-in for etcd.service does not run the package's binary:\n%s", dropIn)
	}
}

// TestNeedrestart evaluates the package's exception as needrestart does, after a default entry that must survive it.
func TestNeedrestart(t *testing.T) {
	deb, root := artifact(t, "*amd64.deb"), t.TempDir()
	run(t, root, nil, "dpkg-deb", "--extract", deb, root)
	script := `use strict; my %nrconf = (blacklist => [qr(^/usr/bin/sudo$)]);` +
		string(readFile(t, root, "etc/needrestart/conf.d/pontoon.conf")) +
		`for my $exe (@ARGV) { print "$exe " if grep { $exe =~ /$_/ } @{$nrconf{blacklist}} }`
	got := run(t, root, nil, "perl", "-e", script, "/usr/bin/etcd", "/usr/bin/pontoon", "/usr/bin/sudo")
	if want := "/usr/bin/pontoon /usr/bin/sudo"; got != want {
		t.Errorf("needrestart ignores %q, want %q", got, want)
	}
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
