package deploy

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/netns"
)

// imageDir has the files of the image. .ci/deploy builds it with buildah.
var imageDir = flag.String("image", "", "directory with the files of the image (default: they are built)")

// user is the user of the image.
const user = 65532

// Pods have fixed ports and names, so a test that runs them needs a network of its own. networkEnv tells the
// test's second process that it is there. If the test runs as root, its pods run as the image's user.
const (
	networkEnv = "PONTOON_TEST_NETWORK"
	asRoot     = "root"
	asSelf     = "self"
)

// alone runs a test once more, in a network that has nothing but its loopback device. There it returns true,
// and the directory with the image's files.
func alone(t *testing.T) (image string, here bool) {
	t.Helper()
	if testing.Short() {
		t.Skip("real processes; not with -short")
	}
	if os.Getenv(networkEnv) != "" {
		if err := netns.LoopbackUp(); err != nil {
			t.Fatal(err)
		}
		return *imageDir, true
	}
	if image = *imageDir; image == "" {
		image = buildImage(t)
	}
	cmd := exec.CommandContext(
		t.Context(), os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", "-test.v", "-image="+image,
	)
	flag.Visit(func(f *flag.Flag) {
		if f.Name != "image" && !strings.HasPrefix(f.Name, "test.") {
			cmd.Args = append(cmd.Args, "-"+f.Name+"="+f.Value.String())
		}
	})
	if deadline, ok := t.Deadline(); ok {
		cmd.Args = append(cmd.Args, "-test.timeout="+time.Until(deadline).String())
	}
	cmd.SysProcAttr = netns.Attr(syscall.CLONE_NEWNS) // for volumes
	how := asRoot
	if os.Getuid() != 0 {
		how = asSelf
	}
	cmd.Env = append(os.Environ(), networkEnv+"="+how)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	err := cmd.Run()
	if cmd.Process == nil {
		cannot(t, "this machine allows no network of its own: "+err.Error())
	}
	if err != nil {
		t.Error(err)
	}
	return "", false
}

// cannot skips a test that this machine cannot run. CI can run all.
func cannot(t *testing.T, why string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatal(why)
	}
	t.Skip(why)
}

// needPrograms skips a test unless the programs are installed.
func needPrograms(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			cannot(t, name+" is not installed")
		}
	}
}

// buildImage builds the image's files without its Dockerfile.
func buildImage(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.CommandContext(
		t.Context(), "../../deploy/image/build", dir,
	).CombinedOutput(); err != nil {
		t.Fatalf("deploy/image/build: %v\n%s", err, out)
	}
	root := filepath.Join(dir, "root")
	for _, own := range []string{"var/lib/pontoon", "tmp"} { // the Dockerfile makes them
		path := filepath.Join(root, own)
		if err := os.MkdirAll(path, 0o755); err != nil {
			t.Fatal(err)
		}
		if os.Getuid() == 0 {
			if err := os.Chown(path, user, user); err != nil {
				t.Fatal(err)
			}
		}
	}
	return root
}
