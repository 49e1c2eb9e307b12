package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ConnOptions say how an operator's command reaches the cluster. The flags are those of etcdctl.
type ConnOptions struct {
	Endpoints []string
	tls       transport.TLSInfo
	Login     Login
	Timeout   time.Duration
	etcdctl   etcdctlOptions
	Flags     *pflag.FlagSet
	conn      *Conn // while WithConn runs

	contextName string
	contextUsed bool // the context has been applied, or must not be
	cluster     Cluster
	onlyShows   bool // the command does not prompt this time

	DialOptions []grpc.DialOption // set by a command that needs them
}

// ConnFlags are the flags that can also be set in the environment, as PONTOON_ENDPOINTS or as etcdctl's
// ETCDCTL_ENDPOINTS.
var ConnFlags = []string{
	"endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user", "password", "command-timeout", "context",
}

// credentialFlags have variables that are taken literally, as in etcdctl, because any character can be part of a password.
// The user may include one.
var credentialFlags = []string{"user", "password", "auth-jwt-token"}

// FromEnv sets the options that no flag has set, from variables and then from the context. If they name a domain, it looks
// up the endpoints.
func (o *ConnOptions) FromEnv(env map[string]string) (err error) {
	if o.Flags == nil {
		return nil
	}
	flagsNameEndpoints := o.namesEndpoints()
	o.Flags.VisitAll(func(f *pflag.Flag) {
		var prefixes []string
		if f.Name == "context" {
			if !flagsNameEndpoints { // as always, a flag takes precedence over a variable
				prefixes = []string{"PONTOON_"}
			}
		} else if slices.Contains(ConnFlags, f.Name) {
			prefixes = []string{"PONTOON_", "ETCDCTL_"}
		} else if _, ok := f.Annotations[etcdctlFlag]; ok {
			prefixes = []string{"ETCDCTL_"}
		}
		// The format is for commands that have a choice, and --output may have chosen already.
		if v, ok := f.Value.(writeOut); ok && (len(v.formats) == 1 || o.Flags.Changed("output")) {
			return
		}
		for _, prefix := range prefixes {
			key := EnvKey(prefix, f)
			val := env[key]
			if !slices.Contains(credentialFlags, f.Name) {
				val = Tidy(val)
			}
			if val == "" || f.Changed || err != nil {
				continue
			}
			if serr := f.Value.Set(val); serr != nil {
				err = Usagef("%s=%q: %w", key, val, serr)
			}
			f.Changed = true
			if f.Name == "user" || f.Name == "password" {
				o.Login.variables = append(o.Login.variables, key)
			}
		}
	})
	if err == nil && !o.contextUsed {
		o.contextUsed, err = true, o.useContext()
	}
	if err != nil {
		return err
	}
	o.Endpoints, err = o.etcdctl.discover(o.Endpoints)
	return err
}

// Register adds the flags to a command that prints only text.
func (o *ConnOptions) Register(fs *pflag.FlagSet) {
	o.RegisterConnection(fs)
	RegisterWriteOut(fs, new(string), onlyText)
}

// RegisterConnection adds the flags that say how to reach the cluster.
func (o *ConnOptions) RegisterConnection(fs *pflag.FlagSet) {
	o.Flags, o.Endpoints = fs, []string{"127.0.0.1:2379"}
	fs.Var(ListValue{&o.Endpoints}, "endpoints", "comma-separated client addresses of the cluster; one reachable node is enough")
	fs.StringVar(&o.contextName, "context", "", "context to use instead of --endpoints or the current one; see pontoon context")
	fs.StringVar(&o.tls.TrustedCAFile, "cacert", "", "path to the CA bundle that verifies the servers' TLS certificates")
	fs.StringVar(&o.tls.CertFile, "cert", "", "path to the client's TLS certificate")
	fs.StringVar(&o.tls.KeyFile, "key", "", "path to the client's TLS private key")
	fs.BoolVar(&o.tls.InsecureSkipVerify, "insecure-skip-tls-verify", false, "skip verification of the servers' TLS certificates (for "+
		"example, with --auto-tls)")
	fs.StringVar(&o.Login.User, "user", "", "user to authenticate as: NAME or NAME:PASSWORD")
	fs.StringVar(&o.Login.password, "password", "",
		"password for --user; set ETCDCTL_PASSWORD instead to hide it from other local users")
	fs.DurationVar(&o.Timeout, "command-timeout", 10*time.Second, "timeout for each request to the cluster")
	o.etcdctl.register(fs)
}

// Conn is a connection to the cluster, and the names of its nodes.
type Conn struct {
	pontoonpb.AdminClient
	GRPC        grpc.ClientConnInterface
	Members     pb.ClusterClient
	Maintenance pb.MaintenanceClient
	KV          pb.KVClient
	Names       map[uint64]string
	Gone        map[uint64]bool // nodes that were removed; newer nodes may have their names
}

// config returns the configuration of a client.
func (o *ConnOptions) config() (cfg clientv3.Config, err error) {
	if err := o.FromEnv(ReadEnviron(os.Environ())); err != nil {
		return cfg, err
	}
	if len(o.Endpoints) == 0 {
		return cfg, Usagef("--endpoints is empty: specify a node's client address")
	}
	cfg = clientv3.Config{Endpoints: o.Endpoints, Logger: zap.NewNop(), DialOptions: slices.Clone(o.DialOptions)}
	first := o.Endpoints[0]
	secure := o.tls.TrustedCAFile != "" || o.tls.CertFile != "" || o.tls.InsecureSkipVerify || strings.HasPrefix(first, "https://")
	// A node's owner socket never uses TLS, whatever the operator's environment sets for its ports.
	owner := strings.HasPrefix(first, "unix:") && strings.HasSuffix(first, node.OwnerSocketName)
	if secure && !owner {
		if cfg.TLS, err = ClientTLS(o.tls, o.Endpoints); err != nil {
			return cfg, Usagef("failed to load --cacert, --cert or --key: %w", err)
		}
	}
	o.etcdctl.into(&cfg, o.Timeout)
	if owner && len(o.Endpoints) == 1 {
		return cfg, nil // it needs no login either, which fails without a quorum or with a lost password
	}
	if cfg.Token = o.etcdctl.token; cfg.Token != "" {
		return cfg, nil // as in etcdctl, a token takes precedence over a user
	}
	return cfg, o.Login.into(&cfg)
}

// UnavailableError says that an endpoint failed to serve a command. Another endpoint may, or the same one later.
type UnavailableError struct{ Err error }

func (e *UnavailableError) Error() string { return e.Err.Error() }

// WithConn connects to the cluster and runs a command. It turns the command's error into one for an
// operator.
func (o *ConnOptions) WithConn(ctx context.Context, run func(ctx context.Context, a *Conn) error) error {
	cfg, err := o.config()
	if err != nil {
		return err
	}
	cli, err := Dial(cfg, o.cluster)
	switch {
	case err != nil && cfg.Username != "":
		cause := reasonOf(ctx, cfg, err)
		reason := Plain(cause)
		unserved := strings.Contains(reason, noAnswer) || reason == rpctypes.ErrNoLeader.Error()
		if unserved {
			reason += "; " + loginNeedsQuorum
		} else if status.Code(cause) == codes.Unavailable {
			if err := whyTLSFails(ctx, cfg.Endpoints, cfg.TLS); err != nil {
				return err
			}
		}
		err = fmt.Errorf("%s: %s", strings.Join(o.Endpoints, ","), o.Login.remedy(reason))
		if unserved || strings.HasPrefix(reason, unreachable) {
			return &UnavailableError{err}
		}
		return err
	case err != nil:
		return Usagef("--endpoints: %w", err)
	}
	defer func() { _ = cli.Close() }()
	conn := PatientConn{cli.ActiveConnection(), o.Timeout}
	admin := startingAdmin{pontoonpb.NewAdminClient(conn), cli.ActiveConnection(), cfg.Endpoints, cfg.TLS}
	a := &Conn{
		GRPC: conn, Members: pb.NewClusterClient(conn), AdminClient: admin,
		Maintenance: pb.NewMaintenanceClient(conn), KV: pb.NewKVClient(conn),
		Names: map[uint64]string{}, Gone: map[uint64]bool{},
	}
	o.conn = a
	if cmd := o.previewing(); cmd != nil {
		o.nameCluster(ctx, cmd, cli)
	}
	err = run(ctx, a)
	o.conn = nil
	var exit *ExitError
	if err != nil && ctx.Err() != nil && !errors.As(err, &exit) {
		// The error is only a consequence of the interruption.
		return &ExitError{ExitInterrupted, errors.New("interrupted")}
	}
	if err != nil && isStatus(err) {
		if starting := admin.whyUnanswered(ctx); starting != nil {
			return starting
		}
		return o.explained(ctx, a, err)
	}
	return err
}

// explained rewords an error of the cluster, or of the connection to it, for an operator.
func (o *ConnOptions) explained(ctx context.Context, a *Conn, err error) error {
	text, endpoints := Plain(err), strings.Join(o.Endpoints, ",")
	switch {
	case strings.Contains(text, unknownService) && !a.servesAdmin(ctx):
		const remedy = "not the client address of a Pontoon node; use one of its --advertise-client-urls"
		return fmt.Errorf("%s: %s", endpoints, remedy)
	case strings.Contains(text, unknownService), strings.HasPrefix(text, "unknown method "):
		return fmt.Errorf("%s: the node's release does not support this command; upgrade the node", endpoints)
	case answered(err):
		return errors.New(o.Login.remedy(text))
	case strings.HasPrefix(text, unreachable):
		text += "; use --endpoints to specify a running node"
	}
	return fmt.Errorf("%s: %s", endpoints, text)
}

const unknownService = "unknown service pontoonpb."

// servesAdmin tells a node that lacks a newer service from another kind of server. Every release has the Admin service.
func (a *Conn) servesAdmin(ctx context.Context) bool {
	_, err := a.Settings(ctx, &pontoonpb.SettingsRequest{})
	return err == nil || !strings.HasPrefix(Plain(err), unknownService)
}

// reasonOf returns why a login had no answer. etcd's client does not tell, so this asks without a login.
func reasonOf(ctx context.Context, cfg clientv3.Config, err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	err = status.FromContextError(err).Err()
	cfg.Username, cfg.Password = "", ""
	cli, failed := clientv3.New(cfg)
	if failed != nil {
		return err
	}
	defer func() { _ = cli.Close() }()
	conn := PatientConn{cli.ActiveConnection(), cfg.DialTimeout}
	_, failed = pb.NewAuthClient(conn).AuthStatus(ctx, &pb.AuthStatusRequest{})
	if status.Code(failed) == codes.Unavailable {
		return failed
	}
	return err
}

// answered reports whether an error is the cluster's answer. Otherwise the cluster could not be reached.
func answered(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition,
		codes.OutOfRange, codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	return false
}

func isStatus(err error) bool {
	_, ok := status.FromError(err)
	return ok
}

const (
	noAnswer    = "request timed out"
	unreachable = "unreachable: "
)

// Plain returns the text of an error without what gRPC adds to it.
func Plain(err error) string {
	text := OneLine(errors.New(status.Convert(err).Message()))
	if said, ok := strings.CutPrefix(text, "pontoon: "); ok {
		return said
	}
	if _, why, ok := strings.Cut(text, `connection error: desc = "transport: `); ok {
		return unreachable + strings.TrimPrefix(strings.TrimSuffix(why, `"`), "Error while dialing: ")
	}
	// The client or the server, whichever timed out first.
	if code := status.Code(err); code == codes.DeadlineExceeded || code == codes.Canceled {
		return noAnswer
	}
	return text
}

// PatientConn gives every call a timeout of its own. The command itself has none: it runs as long as the
// cluster makes progress.
type PatientConn struct {
	grpc.ClientConnInterface
	Timeout time.Duration
}

// Invoke makes a call with the timeout, unless it has the option WhileAlive.
func (c PatientConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if slices.ContainsFunc(opts, func(o grpc.CallOption) bool { _, ok := o.(WhileAlive); return ok }) {
		return c.invokeWhileAlive(ctx, method, args, reply, opts...)
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
}

// LearnNames asks the cluster for the nodes' names. A command that only prints nodes can ignore the error,
// and prints their ids instead.
func (a *Conn) LearnNames(ctx context.Context) error { return a.learnNames(ctx, false) }

func (a *Conn) learnNames(ctx context.Context, linearizable bool) error {
	resp, err := a.Members.MemberList(ctx, &pb.MemberListRequest{Linearizable: linearizable})
	for _, m := range resp.GetMembers() {
		a.Names[m.ID] = m.Name
	}
	return unanswered(err)
}

// unanswered adds a hint on where to find the cause to an error that says that the placement leader has not responded.
func unanswered(err error) error {
	if err != nil && Plain(err) == noAnswer {
		const hint = "pontoon: " + noAnswer + "; run pontoon cluster status to diagnose"
		return status.Error(status.Code(err), hint)
	}
	return err
}

// QueryPlan asks placement for its plan. It also records the names of the nodes in the answer.
func (a *Conn) QueryPlan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	p, err := a.Plan(ctx, q)
	for _, n := range p.GetNodes() {
		id := n.GetNode().GetId()
		a.Names[id], a.Gone[id] = n.GetNode().GetName(), n.GetNode().GetState() == pontoonpb.NodeState_NODE_GONE
	}
	if err != nil {
		return nil, a.explainOldLeader(ctx, q, unanswered(err))
	}
	return p, a.correctForOldLeader(q, p)
}

// NodeName returns a node's name for the output, or its id if it has none.
func (a *Conn) NodeName(id uint64) string {
	switch name := a.Names[id]; {
	case id == 0:
		return "-"
	case name != "":
		return name
	}
	return fmt.Sprintf("%x", id)
}

// OptionalNode is NodeName for a field that is left out if there is no node.
func (a *Conn) OptionalNode(id uint64) string {
	if id == 0 {
		return ""
	}
	return a.NodeName(id)
}

// quorumTimeout is how long NodeNamed waits for a quorum. Some commands must work without one.
const quorumTimeout = 2 * time.Second

// NodeNamed finds a node by its name, or by its id as etcdctl prints it.
func (a *Conn) NodeNamed(ctx context.Context, arg string) (uint64, error) {
	if arg == "" { // as from an unset variable; a member that has not started yet has that name
		return 0, Usagef(`invalid node "": expected a name or an ID from pontoon node list`)
	}
	limited, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	if a.learnNames(limited, true) != nil { // a node's own list lags by seconds
		if err := a.LearnNames(ctx); err != nil {
			return 0, err
		}
	}
	var found, names []string
	id := uint64(0)
	for n, name := range a.Names {
		names = append(names, a.NodeName(n))
		switch {
		case name != arg:
		case !a.Gone[n]:
			id, found = n, append(found, fmt.Sprintf("%x", n))
		case len(found) == 0:
			id = n // unless a newer node has this name
		}
	}
	if len(found) > 1 {
		slices.Sort(found)
		return 0, fmt.Errorf("%d nodes are named %s; use an ID: %s", len(found), arg, strings.Join(found, ", "))
	}
	if id == 0 {
		n, err := strconv.ParseUint(arg, 16, 64)
		if _, ok := a.Names[n]; err != nil || !ok {
			slices.Sort(names)
			names = slices.Compact(names) // a removed node may have the name of a newer one
			return 0, fmt.Errorf("node %q not found; the nodes are %s", arg, strings.Join(names, ", "))
		}
		id = n
	}
	return id, nil
}
