package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestPlain: errors say what is wrong, without the text that gRPC adds.
func TestPlain(t *testing.T) {
	refused := `connection error: desc = "transport: Error while dialing: dial tcp 10.0.0.1:2379: connect: connection refused"`
	for want, err := range map[string]error{
		"placement has no leader": status.Error(codes.Unavailable, "pontoon: placement has no leader"),
		"unreachable: dial tcp 10.0.0.1:2379: connect: connection refused": status.Error(codes.Unavailable, refused),
		"request timed out": status.Error(codes.Canceled, "stream terminated by RST_STREAM with error code: CANCEL"),
	} {
		if got := Plain(err); got != want {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
}

// TestUnanswered: an error without an answer of the placement leader names where to look.
func TestUnanswered(t *testing.T) {
	err := unanswered(status.Error(codes.DeadlineExceeded, "context deadline exceeded"))
	if got := Plain(err); got != "request timed out; run pontoon cluster status to diagnose" {
		t.Error(got)
	}
	refused := status.Error(codes.PermissionDenied, "no")
	if got := unanswered(refused); got != refused {
		t.Error(got)
	}
}

func TestScreen(t *testing.T) {
	var out strings.Builder
	s := screen{w: &out, title: "title", redraws: true}
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, frame := range []string{"a\nb\n", "c\n"} {
		if err := s.draw([]byte(frame), at); err != nil {
			t.Fatal(err)
		}
	}
	want := "\x1b[H\x1b[2Jtitle  03:04:05\x1b[K\n\x1b[K\na\x1b[K\nb\x1b[K\n\x1b[J" +
		"\x1b[Htitle  03:04:05\x1b[K\n\x1b[K\nc\x1b[K\n\x1b[J"
	if out.String() != want {
		t.Errorf("got  %q\nwant %q", out.String(), want)
	}
}

func TestProgress(t *testing.T) {
	stages := []Stage{{Text: "begins"}, {Share: 0.05, Text: "too little to tell"}, {Share: 0.5, Text: "half"}, {Share: 1, Text: "done", Done: true}}
	for redraws, want := range map[bool]string{
		false: "  0%  begins\n 50%  half\n100%  done\n",
		true: "\r[" + strings.Repeat(" ", 30) + "]   0%  begins\x1b[K" +
			"\r[=" + strings.Repeat(" ", 29) + "]   5%  too little to tell\x1b[K" +
			"\r[" + strings.Repeat("=", 15) + strings.Repeat(" ", 15) + "]  50%  half\x1b[K" +
			"\r[" + strings.Repeat("=", 30) + "] 100%  done\x1b[K\n",
	} {
		var out strings.Builder
		p := Progress{Out: &out, Redraws: redraws}
		for _, s := range stages {
			p.Tell(s)
		}
		p.End()
		if out.String() != want {
			t.Errorf("redraws %v:\ngot  %q\nwant %q", redraws, out.String(), want)
		}
	}
}

func TestAsk(t *testing.T) {
	for line, want := range map[string]bool{"y\n": true, "Yes\n": true, "n\n": false, "\n": false, "": false, "yep\n": false} {
		got, err := Ask(t.Context(), strings.NewReader(line), io.Discard)
		if got != want || (err == nil) != want {
			t.Errorf("%q: %v, %v", line, got, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	silent, _ := io.Pipe()
	time.AfterFunc(10*time.Millisecond, cancel)
	var exit *ExitError
	if ok, err := Ask(ctx, silent, io.Discard); ok || !errors.As(err, &exit) || exit.Code != ExitInterrupted {
		t.Errorf("Ctrl-C instead of an answer: %v, %v", ok, err)
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	if term.IsTerminal(null) || term.IsTerminal(strings.NewReader("")) {
		t.Error("nobody sits there")
	}
}

// TestAwait: waiting survives an election and ends with the first real error. After Ctrl-C it has its own
// exit code.
func TestAwait(t *testing.T) {
	var o ChangeOptions
	cmd := NewRoot()
	cmd.SetErr(io.Discard)
	answers := []error{nil, status.Error(codes.Unavailable, "an election"), nil}
	looks := 0
	err := o.Await(t.Context(), cmd, func(context.Context) (Stage, error) {
		looks++
		return Stage{Done: looks == len(answers)}, answers[looks-1]
	})
	if err != nil || looks != len(answers) {
		t.Errorf("%v after %d looks", err, looks)
	}
	refused := errors.New("refused")
	if err := o.Await(t.Context(), cmd, func(context.Context) (Stage, error) { return Stage{}, refused }); err != refused {
		t.Errorf("%v, want %v", err, refused)
	}
	ctx, cancel := context.WithCancel(t.Context())
	err = o.Await(ctx, cmd, func(context.Context) (Stage, error) { cancel(); return Stage{}, nil })
	var exit *ExitError
	if !errors.As(err, &exit) || exit.Code != 130 {
		t.Errorf("after Ctrl-C: %v", err)
	}
}
