package node

import (
	"context"
	"net"
	"os"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/router/guard"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// OwnerSocketName is the name of a socket in the data directory. Calls over it need no user and no password.
const OwnerSocketName = "owner.sock"

// The values of Config.OwnerSocket. Tools that copy a data directory, such as `kubeadm upgrade`, fail on a socket.
// So OwnerSocketAuto creates it only once auth is enabled, unless the directory has always had one.
const (
	OwnerSocketAlways = "always"
	OwnerSocketAuto   = "auto"
	OwnerSocketNever  = "never"
)

// ownerAutoName is a node-local value. It exists if the directory was created with OwnerSocketAuto.
const ownerAutoName = "owner-socket-auto"

func chooseOwnerSocket(c *Config, data *storage.Engine) error {
	if c.OwnerSocket != OwnerSocketAuto {
		return nil
	}
	return data.SetNodeValue(ownerAutoName, []byte{1})
}

// serveOwner serves the owner of the data directory, now or once auth is enabled.
func (f *front) serveOwner() {
	n := f.n
	if n.cfg.FS != nil {
		return // the directory exists only in memory
	}
	path := filepath.Join(n.cfg.DataDir, OwnerSocketName)
	_ = os.Remove(path) // of a process that was killed; only one process has the directory
	_, auto, _ := n.data.GetNodeValue(ownerAutoName)
	switch {
	case n.cfg.OwnerSocket == OwnerSocketNever:
	case n.cfg.OwnerSocket == OwnerSocketAuto && auto:
		n.spawn(func(ctx context.Context) { // it ends before the front closes, and after start has returned
			select {
			case <-n.ready:
			case <-ctx.Done():
				return
			}
			users, err := n.users.Copy(), error(nil)
			for err == nil && !users.Enabled() {
				users, err = n.users.Await(ctx, users.Version()+1)
			}
			if err == nil {
				f.listenOwner(path)
			}
		})
	default:
		f.listenOwner(path)
	}
}

// listenOwner only logs an error, because everything else works without the socket.
func (f *front) listenOwner(path string) {
	l, err := net.Listen("unix", path)
	if err == nil {
		if err = os.Chmod(path, 0o600); err != nil {
			_ = l.Close()
		}
	}
	if err != nil {
		f.n.log.Info("failed to create the admin socket for the owner of the data directory", zap.Error(err))
		return
	}
	f.serve(guard.OwnerListener(l), f.server.Serve)
}
