package applications

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/e2e/internal/child"
)

// process is a running program of an application.
type process struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{}
	want bool // it should be running
}

// command prepares a program that inherits no proxies, credentials or configuration from the environment.
func (s *store) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = s.dir, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir}
	cmd.SysProcAttr = child.Attributes()
	return cmd
}

// daemon is like command, for a program that is passed to run.
func (s *store) daemon(program string, args ...string) *exec.Cmd {
	return s.command(context.Background(), program, args...)
}

// run starts a program, and kills it when the test ends. The test fails if it has exited by itself.
func (s *store) run(name string, cmd *exec.Cmd) *process {
	p := &process{cmd: cmd, log: filepath.Join(s.dir, name+".log"), done: make(chan struct{}), want: true}
	log, err := os.Create(p.log)
	must(s.t, err)
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr = log, log
	must(s.t, cmd.Start())
	go func() {
		_ = cmd.Wait() // the cleanup reports the exit status
		close(p.done)
	}()
	s.t.Cleanup(func() {
		select {
		case <-p.done:
			if p.want {
				s.t.Errorf("%s has ended by itself: %v", name, cmd.ProcessState)
			}
		default:
			p.kill()
		}
	})
	return p
}

func (p *process) kill() {
	p.want = false
	_ = p.cmd.Process.Kill() // fails only if it has ended
	<-p.done
}

// web talks to the applications, whose certificates are self-signed.
var web = &http.Client{Transport: &http.Transport{
	TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 32,
}}

// api is the base URL of an application's JSON API.
type api string

// statusError is a response that does not report success.
type statusError struct {
	code int
	text string
}

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %s", e.code, e.text) }

// open sends a request, and returns the body of a successful response.
func (a api) open(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, string(a)+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+adminToken)
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := web.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
		_ = resp.Body.Close()
		return nil, &statusError{resp.StatusCode, fmt.Sprintf("%s %s: %s", method, path, text)}
	}
	return resp.Body, nil
}

// send sends a request, and discards the response.
func (a api) send(ctx context.Context, method, path, body string) error {
	r, err := a.open(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	_, err = io.Copy(io.Discard, r)
	return err
}

func (a api) get(ctx context.Context, path string, into any) error {
	r, err := a.open(ctx, http.MethodGet, path, "")
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	return json.NewDecoder(r).Decode(into)
}

// serves returns a check that a path responds with success.
func (a api) serves(path string) func(context.Context) error {
	return func(ctx context.Context) error { return a.send(ctx, http.MethodGet, path, "") }
}
