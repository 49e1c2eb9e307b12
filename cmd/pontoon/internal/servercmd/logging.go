package servercmd

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/client/pkg/v3/logutil"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// logOptions have the values of etcd's log flags.
type logOptions struct {
	level, format string
	outputs       []string
	rotate        bool
	rotation      string // JSON, with etcd's field names
}

func (o *logOptions) register(fs *pflag.FlagSet) {
	o.level, o.format, o.outputs = "info", "json", []string{"stderr"}
	o.rotation = `{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}`
	fs.StringVar(&o.level, "log-level", o.level, "log level: debug, info, warn, error, panic or fatal")
	fs.StringVar(&o.format, "log-format", o.format, "log format: json or console")
	fs.Var(cli.ListValue{To: &o.outputs}, "log-outputs", "comma-separated log destinations: stderr, stdout or file paths; etcd's value default means stderr")
	fs.BoolVar(&o.rotate, "enable-log-rotation", false, "rotate the log file in --log-outputs when it reaches its maximum size")
	fs.StringVar(&o.rotation, "log-rotation-config-json", o.rotation,
		"log rotation settings: maxsize (MB), maxage (days) and maxbackups (0: keep all files)")
}

// processLog is the log of this process.
type processLog struct {
	*zap.Logger
	lines   *loglines.Lines
	outputs []zapcore.WriteSyncer
	closers []func()
}

// Close writes what is left.
func (l *processLog) Close() {
	l.lines.Close()
	for i, out := range l.outputs {
		if out.Sync() == nil { // closing a blocked output would block too
			l.closers[i]()
		}
	}
}

// open opens the log of the process. Its lines have etcd's form, so that tools for etcd's logs can read them.
func (o *logOptions) open() (*processLog, error) {
	level, err := zapcore.ParseLevel(o.level)
	if err != nil {
		return nil, fmt.Errorf("invalid --log-level %q: expected debug, info, warn, error, panic or fatal", o.level)
	}
	form := logutil.DefaultZapLoggerConfig.EncoderConfig
	var encoder zapcore.Encoder
	switch o.format {
	case "json":
		encoder = zapcore.NewJSONEncoder(form)
	case "console":
		encoder = zapcore.NewConsoleEncoder(form)
	default:
		return nil, fmt.Errorf("invalid --log-format %q: expected json or console", o.format)
	}
	l := &processLog{lines: loglines.New(level)}
	err = o.openOutputs(func(name string, w io.Writer, closer func()) {
		l.outputs, l.closers = append(l.outputs, l.lines.Output(name, w, encoder)), append(l.closers, closer)
	})
	if err != nil {
		l.Close()
		return nil, err
	}
	core := zapcore.NewCore(encoder, zapcore.NewMultiWriteSyncer(l.outputs...), l.lines.Level())
	// zap syncs this after each failed line, which must not wait for a blocked stderr.
	errs := zapcore.AddSync(struct{ io.Writer }{logqueue.NewOutput(os.Stderr, nil)})
	// An error is for the operator, and a stack trace would make it look like a crash. Recovered panics log their own.
	l.Logger = zap.New(l.lines.Wrap(core), zap.AddCaller(), zap.AddStacktrace(zapcore.DPanicLevel), zap.ErrorOutput(errs))
	return l, nil
}

// openOutputs opens each destination separately, so that a blocked one does not hold up the others.
func (o *logOptions) openOutputs(add func(name string, w io.Writer, closer func())) error {
	plain, files := o.sortOutputs()
	if o.rotate {
		rotated, err := o.rotator(files)
		if err != nil {
			return err
		}
		if err := tryFile(rotated.Filename); err != nil {
			return fmt.Errorf("--log-outputs: %w; specify a writable file", err)
		}
		add(rotated.Filename, rotated, func() { _ = rotated.Close() })
		files = nil
	}
	for _, name := range slices.Concat(plain, files) {
		w, closer, err := zap.Open(name)
		if err != nil {
			return fmt.Errorf("--log-outputs: %w; specify stderr, stdout or a writable file", err)
		}
		add(name, w, closer)
	}
	return nil
}

// tryFile reports whether a log file can be written. Without this check, log rotation would rename whatever is at the
// path, even a directory.
func tryFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

// sortOutputs separates the standard streams from files. The journal collects what goes to stderr.
func (o *logOptions) sortOutputs() (plain, files []string) {
	for _, out := range o.outputs {
		switch out {
		case "default", "systemd/journal", "stderr":
			plain = append(plain, "stderr")
		case "stdout":
			plain = append(plain, out)
		default:
			files = append(files, out)
		}
	}
	slices.Sort(plain)
	slices.Sort(files)
	return slices.Compact(plain), slices.Compact(files)
}
