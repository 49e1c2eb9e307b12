package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/peer/upgraded"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// SettingValues returns the cluster's settings by name. They may be stale, so it also works during an outage. Without the root
// role, they are only those about placement and quotas.
func (a *Conn) SettingValues(ctx context.Context) (map[string][]byte, error) {
	resp, err := a.Settings(ctx, &pontoonpb.SettingsRequest{})
	return ValuesOf(resp), err
}

// AllSettingValues is SettingValues for a caller that must not mistake a hidden setting for an absent one.
func (a *Conn) AllSettingValues(ctx context.Context) (map[string][]byte, error) {
	resp, err := a.Settings(ctx, &pontoonpb.SettingsRequest{})
	if resp.GetPartial() {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return ValuesOf(resp), err
}

// ValuesOf returns the settings of a response by name.
func ValuesOf(resp *pontoonpb.SettingsResponse) map[string][]byte {
	values := map[string][]byte{}
	for _, s := range resp.GetSettings() {
		values[s.Name] = s.Value
	}
	return values
}

// Typed makes a call that changes settings, at an endpoint whose release has it. An invalid request is a usage error.
func Typed[R, T any](ctx context.Context, method func(context.Context, R, ...grpc.CallOption) (T, error), req R) (T, error) {
	resp, err := upgraded.Call(ctx, method, req)
	if status.Code(err) == codes.InvalidArgument {
		return resp, &UsageError{errors.New(Plain(err))}
	}
	return resp, unanswered(err)
}

// Outcome is the part of a command's result that says what a typed call has done.
type Outcome struct {
	Effects []string `json:"effects"`
	Applied bool     `json:"applied"` // false after a dry run, and if there was nothing to change
	Remarks
}

// NewOutcome returns the outcome of a call, or of its preview.
func NewOutcome(e *pontoonpb.ChangeEffects, preview bool) Outcome {
	return Outcome{Effects: append([]string{}, e.GetLines()...), Applied: e.GetChanged() && !preview, Notes: e.GetWarnings()}
}

// PrintEffects writes the effects. It does not break a line that is a command.
func (o *Outcome) PrintEffects(w io.Writer) {
	for _, line := range o.Effects {
		to := w
		if strings.HasPrefix(line, " ") {
			to = term.Unbroken(w)
		}
		fmt.Fprintln(to, term.Printable(line))
	}
}

// ResultWriter returns the writer for a command's result. If the result is for a program, it redirects the command's other
// output, such as the preview and the prompt, to standard error.
func (o *ChangeOptions) ResultWriter(cmd *cobra.Command) (io.Writer, error) {
	if err := o.FromEnv(ReadEnviron(os.Environ())); err != nil { // it may choose the format
		return nil, err
	}
	if err := o.CheckOutput(); err != nil {
		return nil, err
	}
	out := cmd.OutOrStdout()
	if !o.IsTable() {
		cmd.SetOut(cmd.ErrOrStderr())
	}
	return out, nil
}

// Change runs a command that may prompt, and writes its result.
func (o *ChangeOptions) Change(cmd *cobra.Command, run func(context.Context, *Conn) (Answer, error)) error {
	out, err := o.ResultWriter(cmd)
	if err != nil {
		return err
	}
	return o.WithConn(cmd.Context(), func(ctx context.Context, a *Conn) error {
		result, err := run(ctx, a)
		if err != nil {
			return err
		}
		return o.Write(out, cmd.ErrOrStderr(), result)
	})
}
