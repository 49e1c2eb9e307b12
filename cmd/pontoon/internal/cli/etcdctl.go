package cli

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/client/pkg/v3/srv"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/grpclog"
)

// etcdctlOptions are the global flags of etcdctl that AdminOptions does not have. Command lines and
// environments that were written for etcdctl work with them. The help does not list them.
type etcdctlOptions struct {
	dialTimeout, pingEvery, pingTimeout time.Duration
	sendMax, receiveMax                 int
	token                               string
	secure                              bool // use TLS, even if no other option asks for it
	debug                               bool

	domain, service string // with the SRV records of the nodes
	onlySecure      bool   // use no records of nodes without TLS
	discovered      bool
}

// etcdctlFlag marks flags that can be set as ETCDCTL_…, but not as PONTOON_…: a server's settings have the
// same names there.
const etcdctlFlag = "etcdctl"

// pingEveryDefault is the shortest interval that gRPC allows. Only pings tell a frozen node from a stream that is slow or
// rate-limited, and they make a client with several endpoints stop using that node.
const pingEveryDefault = 10 * time.Second

func (o *etcdctlOptions) register(fs *pflag.FlagSet) {
	own := pflag.NewFlagSet("", pflag.ContinueOnError)
	own.DurationVar(&o.dialTimeout, "dial-timeout", 0, "timeout for connecting and authenticating")
	own.DurationVar(&o.pingEvery, "keepalive-time", pingEveryDefault, "interval between keepalive pings on an idle connection")
	own.DurationVar(&o.pingTimeout, "keepalive-timeout", 0, "timeout for the response to a keepalive ping (default: --command-timeout)")
	own.IntVar(&o.sendMax, "max-request-bytes", 0, "maximum request size in bytes")
	own.IntVar(&o.receiveMax, "max-recv-bytes", 0, "maximum response size in bytes")
	AcceptUnits(own, "max-request-bytes")
	AcceptUnits(own, "max-recv-bytes")
	own.StringVar(&o.token, "auth-jwt-token", "", "JWT to authenticate with instead of --user")
	own.Var(notValue{&o.secure}, "insecure-transport", "connect without TLS unless another flag requires it")
	own.BoolVar(&o.debug, "debug", false, "log connection activity")
	own.StringVarP(&o.domain, "discovery-srv", "d", "", "domain whose SRV records list the endpoints")
	own.StringVar(&o.service, "discovery-srv-name", "", "service name suffix for the --discovery-srv lookup")
	own.Var(notValue{&o.onlySecure}, "insecure-discovery", "accept discovered endpoints that do not use TLS")
	for _, name := range []string{"insecure-transport", "insecure-discovery"} {
		own.Lookup(name).NoOptDefVal = "true"
	}
	own.Bool("hex", false, "no effect: IDs and non-printable bytes are always shown in hexadecimal")
	own.VisitAll(func(f *pflag.Flag) { hide(f); fs.AddFlag(f) })
}

func hide(f *pflag.Flag) {
	f.Hidden, f.Annotations = true, map[string][]string{etcdctlFlag: nil}
}

// lookUpNodes asks DNS for the nodes of a domain.
var lookUpNodes = srv.GetClient

// discover replaces the endpoints by those in a domain's SRV records. It asks only once.
func (o *etcdctlOptions) discover(endpoints []string) ([]string, error) {
	if o.domain == "" || o.discovered {
		return endpoints, nil
	}
	found, err := lookUpNodes("etcd-client", o.domain, o.service)
	if err != nil {
		return nil, fmt.Errorf("failed to resolve --discovery-srv: %w; use --endpoints instead", err)
	}
	endpoints = slices.DeleteFunc(slices.Clone(found.Endpoints), func(e string) bool {
		return o.onlySecure && strings.HasPrefix(e, "http://")
	})
	if len(endpoints) == 0 {
		return nil, fmt.Errorf("--discovery-srv: no SRV records found for %s; use --endpoints instead", o.domain)
	}
	o.discovered = true
	return endpoints, nil
}

// into completes the configuration of a client.
func (o *etcdctlOptions) into(cfg *clientv3.Config, commandTimeout time.Duration) {
	cfg.DialTimeout = cmp.Or(o.dialTimeout, commandTimeout) // for the login
	cfg.DialKeepAliveTime = o.pingEvery
	cfg.DialKeepAliveTimeout = cmp.Or(o.pingTimeout, commandTimeout)
	// The answer about many ranges is larger than what gRPC takes by itself.
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithDefaultCallOptions(
		grpc.MaxCallSendMsgSize(cmp.Or(o.sendMax, math.MaxInt32)),
		grpc.MaxCallRecvMsgSize(cmp.Or(o.receiveMax, math.MaxInt32)),
	))
	if cfg.TLS == nil && o.secure {
		cfg.TLS = &tls.Config{}
	}
	if cfg.TLS != nil && o.onlySecure {
		cfg.TLS.ServerName = o.domain
	}
	if o.debug {
		grpclog.SetLoggerV2(grpclog.NewLoggerV2WithVerbosity(os.Stderr, os.Stderr, os.Stderr, 4))
	}
}

// notValue is a flag whose value is the opposite of a field.
type notValue struct{ to *bool }

func (v notValue) Type() string   { return "bool" }
func (v notValue) String() string { return strconv.FormatBool(!*v.to) }

func (v notValue) Set(s string) error {
	is, err := strconv.ParseBool(s)
	*v.to = !is
	return err
}

// writeOut is etcdctl's --write-out. It sets the format in which a command prints its answer.
type writeOut struct {
	to      *string
	formats []string // of the command, beginning with the usual one
}

// onlyText are the formats of a command that has no choice.
var onlyText = []string{"text"}

// RegisterWriteOut adds --write-out to the flags of a command.
func RegisterWriteOut(fs *pflag.FlagSet, to *string, formats []string) {
	fs.Var(writeOut{to, formats}, "write-out", "alias for --output")
	hide(fs.Lookup("write-out"))
}

func (v writeOut) Type() string { return "string" }

func (v writeOut) String() string { return *v.to }

func (v writeOut) Set(s string) error {
	switch {
	case s == "simple" || s == "table":
		s = v.formats[0]
	case slices.Contains(v.formats, s):
	case len(v.formats) == 1:
		return errors.New("this command supports only text output; remove the flag")
	case s == "protobuf":
		return errors.New("protobuf output is not supported; use json")
	default:
		return fmt.Errorf("unknown format %q: expected one of %s", s, strings.Join(v.formats, ", "))
	}
	*v.to = s
	return nil
}

// etcdctlFormats are the values of etcdctl's --write-out.
var etcdctlFormats = []string{"fields", "json", "protobuf", "simple", "table"}

// EtcdctlArgs accepts what users of etcdctl are used to: global flags before the command, and -w with a
// format. With a time, or without a value, -w is --watch.
func EtcdctlArgs(args []string) []string {
	if len(args) == 1 && args[0] == "-v" {
		return []string{"version"}
	}
	out := make([]string, 0, len(args))
	for i := 0; i < len(args); i++ {
		arg, value := args[i], ""
		if arg == "--" || arg == "server" && i == 0 {
			out = append(out, args[i:]...)
			break
		}
		joined := strings.HasPrefix(arg, "-w") && len(arg) > 2
		switch {
		case joined:
			value = strings.TrimPrefix(arg[2:], "=")
		case (arg == "-w" || arg == "--watch") && i+1 < len(args):
			value = args[i+1]
		}
		if flag := meantByW(value); flag != "" {
			arg = flag + "=" + value
			if !joined {
				i++
			}
		}
		out = append(out, arg)
	}
	return commandFirst(out)
}

// meantByW returns the flag that a value of -w is for. It returns nothing for another argument of the
// command.
func meantByW(value string) string {
	if slices.Contains(etcdctlFormats, value) || slices.Contains(Formats, value) {
		return "--write-out"
	}
	if _, err := time.ParseDuration(value); err == nil && value != "0" { // 0 may be the id of something
		return "--watch"
	}
	return ""
}

// commandFirst moves global flags behind the first word of the command.
func commandFirst(args []string) []string {
	if len(args) == 0 || !strings.HasPrefix(args[0], "-") {
		return args
	}
	var (
		o     ConnOptions
		moved []string
	)
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.SetInterspersed(false)
	fs.Usage = func() {}
	o.Register(fs)
	err := fs.ParseAll(args, func(f *pflag.Flag, value string) error {
		moved = append(moved, "--"+f.Name+"="+value)
		return nil
	})
	if err != nil || fs.NArg() == 0 {
		return args // cobra explains what is wrong
	}
	return slices.Concat(fs.Args()[:1], moved, fs.Args()[1:])
}
