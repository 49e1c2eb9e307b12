package admincmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/api/console"
	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// consoleOptions are the options of `pontoon console`.
type consoleOptions struct {
	cli.ConnOptions
	port     uint16
	readOnly bool
}

func newConsoleCommand() *cobra.Command {
	var o consoleOptions
	cmd := &cobra.Command{
		Use:   "console",
		Short: "Serve the web console locally",
		Long: `Serve the web console on 127.0.0.1 and proxy its requests to the cluster, using this command's
certificates and user. Nodes serve the same console at /console/; use this command when they require client
certificates or run with --enable-console=false.

The printed URL contains a random access key. Requests without it are rejected.`,
		Example: `  pontoon console
  pontoon console --read-only --port 8080
  pontoon console --endpoints=https://n1:2379 --cacert=ca.crt`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return o.serve(ctx, cmd, a)
			})
		},
	}
	o.Register(cmd.Flags())
	cmd.Flags().Uint16Var(&o.port, "port", 0, "port to listen on at 127.0.0.1 (0: any free port)")
	cmd.Flags().BoolVar(&o.readOnly, "read-only", false, "reject all requests that would change the cluster")
	return cmd
}

// serve serves the console until the command is interrupted.
func (o *consoleOptions) serve(ctx context.Context, cmd *cobra.Command, a *cli.Conn) error {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(o.port))))
	if err != nil {
		return fmt.Errorf("failed to listen on --port: %w; omit the flag to use any free port", err)
	}
	h, err := o.handler(a)
	if err != nil {
		return errors.Join(err, l.Close())
	}
	private := console.NewPrivate(l.Addr(), h)
	// Requests end with ctx, and so do watches, for which Shutdown would wait.
	hs := &http.Server{
		Handler: private, ReadHeaderTimeout: 30 * time.Second,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	ended := make(chan error, 1)
	go func() { ended <- hs.Serve(l) }()
	fmt.Fprintf(cmd.OutOrStdout(), "Open:  %s\nStop:  Ctrl-C\n", private.URL())
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		err := hs.Close()
		<-ended
		return err
	}
}

// handler serves the console's files and the API's JSON form, which it translates itself. So nodes need not
// serve either.
func (o *consoleOptions) handler(a *cli.Conn) (http.Handler, error) {
	conn := a.GRPC
	if o.readOnly {
		conn = console.ReadOnly(conn)
	}
	api, err := gateway.NewJSON(conn)
	if err != nil {
		return nil, err
	}
	pages, err := console.Handler(console.Session{ReadOnly: o.readOnly})
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.Handle("/v3/", api)
	mux.Handle("/pontoon/v1/", api)
	mux.Handle(console.Path, pages)
	return mux, nil
}
