package deploy

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// inside returns the attributes of a process that sees only the files below root. It ends with the test.
func inside(root string) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Chroot: root, Pdeathsig: syscall.SIGKILL}
	if os.Getenv(networkEnv) == asRoot {
		attr.Credential = &syscall.Credential{Uid: user, Gid: user}
	}
	return attr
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
