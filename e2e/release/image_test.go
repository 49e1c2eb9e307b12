package release

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/testport"
)

// container is a container of the release's image. It shares the host's network.
type container struct {
	buildah []string // the command, with this container's storage
	qemu    string   // the host's emulator, if the container needs one
	config  struct {
		User            string
		Entrypoint, Cmd []string
		Labels          map[string]string
	}
}

func newContainer(t *testing.T, arch string) *container {
	image, dir := "oci-archive:"+artifact(t, "*_image.tar"), t.TempDir()
	c := &container{buildah: []string{"buildah", "--root", dir + "/storage", "--runroot", dir + "/run", "--storage-driver", "vfs"}}
	// Without root, only buildah can delete the files of the image's user.
	t.Cleanup(func() { check(t, exec.Command("buildah", c.args("rmi", "--all", "--force")[1:]...).Run()) })
	run(t, dir, nil, "skopeo", "--override-arch", arch, "copy", image, "oci:image")
	run(t, dir, nil, c.args("from", "--name", "node", "--arch", arch, "oci:image")...)
	config := run(t, dir, nil, "skopeo", "inspect", "--config", "oci:image")
	check(t, json.Unmarshal([]byte(config), &struct{ Config any }{&c.config}))
	if arch == "arm64" {
		var err error
		c.qemu, err = exec.LookPath("qemu-aarch64-static")
		check(t, err)
	}
	return c
}

func (c *container) args(args ...string) []string { return slices.Concat(c.buildah, args) }

// exec returns the command line that runs a program of the image, with the image's user, directory and environment.
func (c *container) exec(args ...string) []string {
	if c.qemu == "" {
		return append(c.args("run", "--isolation", "chroot", "node", "--"), args...)
	}
	// Calling qemu directly needs no binfmt_misc on the host, but qemu does not search the PATH.
	return append(c.args("run", "--isolation", "chroot", "--volume", c.qemu+":/qemu:ro", "node", "--",
		"/qemu", "/usr/local/bin/"+args[0]), args[1:]...)
}

// TestImage runs the image's default command on both platforms, and writes to it with the image's etcdctl.
func TestImage(t *testing.T) {
	for _, arch := range []string{"amd64", "arm64"} {
		t.Run(arch, func(t *testing.T) {
			c, version := newContainer(t, arch), releaseVersion(t)
			if c.config.User != "65532:65532" || c.config.Labels["org.opencontainers.image.version"] != version {
				t.Errorf("wrong user or version: %+v", c.config)
			}
			want := "Go OS/Arch: linux/" + arch + "\nPontoon Version: " + version
			if got := run(t, "", nil, c.exec("etcd", "--version")...); !strings.Contains(got, want) {
				t.Errorf("no %q in:\n%s", want, got)
			}
			client, peer := "http://"+testport.Addr(t), "http://"+testport.Addr(t)
			serve(t, client+"/readyz", c.exec(slices.Concat(c.config.Entrypoint, c.config.Cmd, []string{
				"--listen-client-urls", client, "--advertise-client-urls", client,
				"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			})...)...)
			etcdctl := c.exec("etcdctl", "--endpoints", client, "--dial-timeout=1m", "--command-timeout=1m")
			run(t, "", nil, append(etcdctl, "put", "greeting", "hello")...)
			if got := run(t, "", nil, append(etcdctl, "get", "greeting")...); !strings.Contains(got, "greeting\nhello") {
				t.Errorf("the key was not stored: %s", got)
			}

			// The archive and the Debian package have the binary that has just run.
			dir, bin := t.TempDir(), filepath.Join(run(t, "", nil, c.args("mount", "node")...), "usr/local/bin/pontoon")
			run(t, dir, nil, "tar", "--strip-components=1", "-xzf", artifact(t, "*linux_"+arch+".tar.gz"))
			run(t, dir, nil, "dpkg-deb", "--extract", artifact(t, "*"+arch+".deb"), dir)
			run(t, dir, nil, "cmp", bin, "pontoon")
			run(t, dir, nil, "cmp", bin, "usr/bin/pontoon")
		})
	}
}
