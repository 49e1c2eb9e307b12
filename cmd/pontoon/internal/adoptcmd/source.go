package adoptcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// passwordVariable holds the password of the source's user. With the suffix _NAME, it applies to one adoption.
const passwordVariable = "PONTOON_FROM_PASSWORD"

// sources connects to the sources of one command. Its flags override what an adoption has stored.
type sources struct {
	flags    adopt.Source
	password string
	timeout  time.Duration
	conns    map[string]grpc.ClientConnInterface // by adoption
	open     []io.Closer
}

func (s *sources) register(fs *pflag.FlagSet) {
	fs.Var(cli.ListValue{To: &s.flags.Endpoints}, "from", "comma-separated client addresses of the source")
	fs.StringVar(&s.flags.Snapshot, "from-snapshot", "", "path to a snapshot file to use as the source")
	fs.StringVar(&s.flags.CACert, "from-cacert", "", "path to the CA bundle that verifies the source")
	fs.StringVar(&s.flags.Cert, "from-cert", "", "path to the client certificate for the source")
	fs.StringVar(&s.flags.Key, "from-key", "", "path to the client's private key for the source")
	fs.StringVar(&s.flags.User, "from-user", "", "user of the source: NAME:PASSWORD, or NAME with "+passwordVariable)
}

// check brings the flags into the form in which they are stored.
func (s *sources) check() (err error) {
	f := &s.flags
	if len(f.Endpoints) > 0 && f.Snapshot != "" {
		return errors.New("expected either --from or --from-snapshot")
	}
	if f.NewLeaseIDs && f.Snapshot == "" {
		return errors.New("--new-lease-ids requires --from-snapshot")
	}
	f.User, s.password, _ = strings.Cut(f.User, ":")
	for _, path := range []*string{&f.Snapshot, &f.CACert, &f.Cert, &f.Key} {
		if *path != "" && err == nil {
			*path, err = filepath.Abs(*path)
		}
	}
	return err
}

// effective returns a stored source with the overrides of the flags.
func (s *sources) effective(from adopt.Source) adopt.Source {
	f := s.flags
	if from.Snapshot != "" {
		from.Snapshot = cmp.Or(f.Snapshot, from.Snapshot)
	} else if len(f.Endpoints) > 0 {
		from.Endpoints = f.Endpoints
	}
	from.CACert, from.Cert, from.Key = cmp.Or(f.CACert, from.CACert), cmp.Or(f.Cert, from.Cert), cmp.Or(f.Key, from.Key)
	from.User = cmp.Or(f.User, from.User)
	return from
}

func (s *sources) dial(ctx context.Context, spec *adopt.Spec) (grpc.ClientConnInterface, error) {
	if file, ok := s.conns[spec.Name].(*snapshot); ok {
		return file.view(spec), nil
	}
	if conn := s.conns[spec.Name]; conn != nil {
		return conn, nil
	} else if s.conns == nil {
		s.conns = map[string]grpc.ClientConnInterface{}
	}
	if spec.From.Snapshot != "" {
		file, err := openSnapshot(ctx, s.effective(spec.From).Snapshot, spec)
		if err != nil {
			return nil, err
		}
		s.conns[spec.Name], s.open = file, append(s.open, file)
		return file.view(spec), nil
	}
	client, err := s.newClient(spec)
	if err != nil {
		return nil, err
	}
	s.open = append(s.open, client)
	s.conns[spec.Name] = cli.PatientConn{ClientConnInterface: client.ActiveConnection(), Timeout: s.timeout}
	return s.conns[spec.Name], nil
}

func (s *sources) newClient(spec *adopt.Spec) (_ *cli.Client, err error) {
	from := s.effective(spec.From)
	cfg := clientv3.Config{
		Endpoints: from.Endpoints, Username: from.User, Logger: zap.NewNop(),
		DialTimeout: s.timeout, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: s.timeout,
	}
	own := passwordVariable + "_" + strings.ToUpper(strings.ReplaceAll(spec.Name, "-", "_"))
	if cfg.Password = cmp.Or(s.password, os.Getenv(own), os.Getenv(passwordVariable)); cfg.Username != "" && cfg.Password == "" {
		return nil, fmt.Errorf("the user %s needs a password: set %s or %s", cfg.Username, passwordVariable, own)
	}
	files := transport.TLSInfo{TrustedCAFile: from.CACert, CertFile: from.Cert, KeyFile: from.Key}
	if files.TrustedCAFile != "" || !files.Empty() {
		if cfg.TLS, err = cli.ClientTLS(files, from.Endpoints); err != nil {
			return nil, fmt.Errorf("failed to load --from-cacert, --from-cert or --from-key: %w", err)
		}
	}
	return cli.Dial(cfg, cli.Cluster{})
}

func (s *sources) close() {
	for _, c := range s.open {
		_ = c.Close()
	}
}
