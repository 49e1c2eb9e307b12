package deploy

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// pod runs the container of a pod as a process, as a kubelet does: in the image's files, as the image's user,
// and again when it ends. Its volume stays when it is deleted.
type pod struct {
	name string
	ip   string // all pods share one network, and each has an address of it
	root string // the image's files, with the volume in their midst
	spec *corev1.PodSpec
	meta map[string]string // the values of field references, and of secrets as NAME/KEY

	mu      sync.Mutex
	process *os.Process // guarded by mu; nil: none runs
	deleted bool        // guarded by mu
	wg      sync.WaitGroup
}

// volume is where the pod's data are.
func (p *pod) volume() string {
	return filepath.Join(p.root, p.spec.Containers[0].VolumeMounts[0].MountPath)
}

func (p *pod) log() string { return p.root + ".log" }

// reference is a reference to an earlier variable.
var reference = regexp.MustCompile(`\$\(([A-Z_]+)\)`)

// everywhere is a listening address that has no host. In a network that pods share, each may only listen on
// its own address.
var everywhere = regexp.MustCompile(`://:(\d+)$`)

// env returns the container's variables. References must have values.
func (p *pod) env() (out []string, err error) {
	values := map[string]string{}
	for _, v := range p.spec.Containers[0].Env {
		value := v.Value
		if from := v.ValueFrom; from != nil && from.FieldRef != nil {
			value = p.meta[from.FieldRef.FieldPath]
		} else if from != nil {
			value = p.meta[from.SecretKeyRef.Name+"/"+from.SecretKeyRef.Key]
		}
		value = reference.ReplaceAllStringFunc(value, func(s string) string {
			known, ok := values[s[2:len(s)-1]]
			if !ok {
				err = errors.Join(err, fmt.Errorf("%s: %s has no value yet", v.Name, s))
			}
			return known
		})
		values[v.Name] = value
		out = append(out, v.Name+"="+everywhere.ReplaceAllString(value, "://"+p.ip+":$1"))
	}
	return append(out, "PATH=/usr/local/bin"), err
}

// command returns a command that runs in the pod.
func (p *pod) command(name string, args ...string) (*exec.Cmd, error) {
	env, err := p.env()
	cmd := &exec.Cmd{
		Path: "/usr/local/bin/" + name, Args: append([]string{name}, args...), Env: env, Dir: "/",
	}
	cmd.SysProcAttr = inside(p.root)
	return cmd, err
}

// inside returns the attributes of a process that sees only the files below root. It ends with the test.
func inside(root string) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Chroot: root, Pdeathsig: syscall.SIGKILL}
	if os.Getenv(networkEnv) == asRoot {
		attr.Credential = &syscall.Credential{Uid: user, Gid: user}
	}
	return attr
}

// exec runs a command in the pod, as `kubectl exec` does.
func (p *pod) exec(name string, args ...string) (string, error) {
	cmd, err := p.command(name, args...)
	if err != nil {
		return "", err
	}
	cmd.Env = append(cmd.Env, "PONTOON_ENDPOINTS="+p.name+".pontoon-peers.pontoon.svc:2379")
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// runJob runs the pod of a job to completion, in the files of p.
func (p *pod) runJob(spec *corev1.PodSpec) (string, error) {
	job := &pod{root: p.root, meta: p.meta, spec: spec}
	cmd, err := job.command("pontoon", spec.Containers[0].Args...)
	if err != nil {
		return "", err
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// restartAfter is how long a kubelet waits before it starts a container again. It waits longer each time; a
// test has no time for that.
const restartAfter = time.Second

// create starts the pod.
func (p *pod) create() error {
	p.mu.Lock()
	p.deleted = false
	p.mu.Unlock()
	if err := p.start(); err != nil {
		return err
	}
	return nil
}

func (p *pod) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.deleted {
		return nil
	}
	cmd, err := p.command("pontoon", p.spec.Containers[0].Args...)
	if err != nil {
		return err
	}
	log, err := os.OpenFile(p.log(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return errors.Join(err, log.Close())
	}
	p.process = cmd.Process
	p.wg.Go(func() {
		_ = cmd.Wait()
		_ = log.Close()
		p.mu.Lock()
		p.process = nil
		deleted := p.deleted
		p.mu.Unlock()
		if !deleted {
			time.Sleep(restartAfter)
			_ = p.start() // it has worked before
		}
	})
	return nil
}

// kill ends the process at once. The pod starts it again.
func (p *pod) kill() { p.signal(syscall.SIGKILL) }

func (p *pod) signal(s os.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process != nil {
		_ = p.process.Signal(s) // an error means that it has ended already
	}
}

// delete stops the pod, and kills it after its grace period.
func (p *pod) delete() {
	p.mu.Lock()
	p.deleted = true
	p.mu.Unlock()
	p.signal(syscall.SIGTERM)
	grace := time.AfterFunc(time.Duration(*p.spec.TerminationGracePeriodSeconds)*time.Second, p.kill)
	p.wg.Wait()
	grace.Stop()
}

// probe asks as the kubelet does, and reports whether the answer is good.
func (p *pod) probe(of *corev1.Probe) bool {
	i := slices.IndexFunc(p.spec.Containers[0].Ports, func(c corev1.ContainerPort) bool {
		return c.Name == of.HTTPGet.Port.StrVal
	})
	client := http.Client{Timeout: time.Duration(max(1, of.TimeoutSeconds)) * time.Second}
	defer client.CloseIdleConnections()
	port := p.spec.Containers[0].Ports[i].ContainerPort
	resp, err := client.Get(fmt.Sprintf("http://%s:%d%s", p.ip, port, of.HTTPGet.Path))
	if err != nil {
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// logged reports whether the log of the pod has a text.
func (p *pod) logged(text string) bool {
	log, err := os.ReadFile(p.log())
	return err == nil && bytes.Contains(log, []byte(text))
}

// logTail returns the last lines of the log.
func (p *pod) logTail() string {
	log, err := os.ReadFile(p.log())
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	return strings.Join(lines[max(0, len(lines)-12):], "\n")
}

// copyImage gives a pod its own copy of the image's files. Large ones are shared if that is possible.
func copyImage(from, to string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		into := filepath.Join(to, rel)
		info, err := d.Info()
		switch {
		case err != nil:
			return err
		case d.IsDir():
			if err := os.MkdirAll(into, 0o755); err != nil {
				return err
			}
			return chownAs(into, info)
		case d.Type() == fs.ModeSymlink:
			target, err := os.Readlink(path)
			if err != nil {
				return err
			}
			return os.Symlink(target, into)
		case os.Link(path, into) == nil:
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(into, data, info.Mode())
	})
}

// chownAs gives a directory the owner that another one has.
func chownAs(path string, info fs.FileInfo) error {
	if os.Getenv(networkEnv) != asRoot {
		return nil
	}
	owner := info.Sys().(*syscall.Stat_t)
	return os.Lchown(path, int(owner.Uid), int(owner.Gid))
}
