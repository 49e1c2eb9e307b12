package servercmd

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bundle"
	"github.com/spf13/pflag"
	"go.uber.org/zap"
)

// The file with crashes begins anew once it is larger than crashMax. One crash can be that large, so crashKept
// bytes around the start of the last one are kept.
const (
	crashMax  = 1 << 20
	crashKept = crashMax / 4
)

// leave arranges for the process to record how it ended in its data directory: the text of a crash, and the last lines
// of its log. The returned function writes these lines.
func leave(dataDir string, log *processLog) func() {
	dir := filepath.Join(dataDir, bundle.LeftDir)
	if err := keepCrash(dir); err != nil {
		log.Warn("failed to set up the crash log; crashes will be reported only on stderr", zap.Error(err))
	}
	return func() {
		// The node has ended, usually for a reason that is in the log. Its directory may have been moved aside.
		err := os.WriteFile(filepath.Join(dir, bundle.LastLog), log.lines.Last(), 0o600)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("failed to keep recent log lines in the data directory", zap.Error(err))
		}
	}
}

func keepCrash(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	path := filepath.Join(dir, bundle.CrashFile)
	if info, err := os.Stat(path); err == nil && info.Size() > crashMax {
		if err := trimCrashes(path); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the runtime has a descriptor of its own
	return debug.SetCrashOutput(f, debug.CrashOptions{})
}

func trimCrashes(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	// Each crash lists the main goroutine once, right after the one that has failed.
	last := max(0, bytes.LastIndex(text, []byte("\ngoroutine 1 ")))
	text = text[max(0, last-crashKept/2):]
	return os.WriteFile(path, append(text[:min(len(text), crashKept)], "\n[truncated]\n"...), 0o600)
}

// settings lists the settings that were set. It leaves out texts that may be secret.
func (o *serverOptions) settings() []byte {
	var out bytes.Buffer
	o.flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			fmt.Fprintf(&out, "%s=%s\n", f.Name, shownSetting(f))
		}
	})
	for _, name := range []string{"GOGC", "GOMEMLIMIT", "GOMAXPROCS", "GODEBUG", "TZ"} {
		if v := os.Getenv(name); v != "" {
			fmt.Fprintf(&out, "$%s=%s\n", name, v)
		}
	}
	return out.Bytes()
}

// plainSettings are the settings of type string, or of several values, that are never secret.
var plainSettings = map[string]bool{
	"name": true, "data-dir": true, "config-file": true, "initial-cluster": true,
	"initial-cluster-state": true, "join": true, "node-labels": true, "initial-splits": true,
	"auto-compaction-mode": true, "log-level": true, "auto-compaction-retention": true,
	"log-format": true, "log-outputs": true, "log-rotation-config-json": true, "cert-file": true,
	"trusted-ca-file": true, "peer-cert-file": true, "peer-trusted-ca-file": true,
	"cipher-suites": true, "tls-min-version": true, "tls-max-version": true, "audit": true,
	"sequencer-proof": true, "leader-policy": true, "distributed-tracing-address": true,
	"distributed-tracing-service-name": true, "distributed-tracing-instance-id": true,
	"discovery-srv": true, "discovery-srv-name": true, "client-cert-identity": true,
}

func shownSetting(f *pflag.Flag) string {
	switch f.Value.Type() {
	case "bool", "int", "int64", "uint", "uint16", "uint32", "uint64", "duration", "ms", "bytes", "urls":
	default:
		if !plainSettings[f.Name] {
			return "(set)"
		}
	}
	return f.Value.String()
}
