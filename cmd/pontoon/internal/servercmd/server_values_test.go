package servercmd

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

// TestSettingsOfTheField uses variables in the forms in which images, `docker --env-file` and files from
// Windows pass them.
func TestSettingsOfTheField(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, tc := range []struct {
		name string
		args []string
		env  []string
		warn string // part of a warning; "" expects no warning
	}{
		{"variables that are no settings", nil, []string{"ETCD_NAME=n1", "ETCD_VERSION=3.4.1", "ETCD_IMAGE=x", "ETCDCTL_API=3", "PONTOON_SERVICE_HOST=10.0.0.1"}, "ETCD_IMAGE, ETCD_VERSION, PONTOON_SERVICE_HOST: unknown setting"},
		{"quotes", nil, []string{`ETCD_NAME="n1"`, `ETCD_INITIAL_CLUSTER='n1=http://localhost:2380'`}, `--name: interpreting "\"n1\"" as "n1"`},
		{"CRLF", nil, []string{"ETCD_NAME=n1\r", "ETCD_HEARTBEAT_INTERVAL=100\r", "ETCD_DATA_DIR=\r"}, "--heartbeat-interval"},
		{"a byte-order mark", nil, []string{"\ufeffETCD_NAME=n1"}, ""},
		{"an empty pair of quotes", nil, []string{`ETCD_INITIAL_CLUSTER=""`, "ETCD_NAME=n1"}, ""},
		{"CRLF in a start script", []string{"--name", "n1\r"}, nil, "--name"},
		{"a slash behind the port", []string{"--name=n1", "--initial-cluster=n1=http://localhost:2380/"}, nil, ""},
		{"a name for an address", []string{"--name=n1", "--initial-cluster=n1=http://127.0.0.1:2380"}, nil, ""},
		{"a URL in upper case", []string{"--name=n1", "--initial-cluster=n1=HTTP://LOCALHOST:2380"}, nil, ""},
		{"a URL twice", []string{"--name=n1", "--initial-advertise-peer-urls=http://localhost:2380,http://localhost:2380/", "--initial-cluster=n1=http://localhost:2380"}, nil, ""},
		{"certificates for later", []string{"--name=n1", "--cert-file=no", "--key-file=no", "--client-cert-auth"}, nil, "ignored for http://localhost:2379"},
		{"large requests", []string{"--name=n1", "--max-request-bytes=33554432"}, nil, "--max-request-bytes: 33554432 exceeds the maximum; using 12582912"},
		{"flags of etcd 3.5", []string{"--name=n1", "--enable-v2=false", "--proxy=off", "--experimental-watch-progress-notify-interval=5s"}, nil, ""},
	} {
		o, w := mustParse(t, tc.args, tc.env...)
		if all := strings.Join(w, "\n"); o.cfg.Name != "n1" || o.cfg.DataDir != "n1.pontoon" || o.cfg.HeartbeatInterval != 100*time.Millisecond ||
			o.cfg.MaxRequestBytes > 12<<20 || (tc.warn == "") != (all == "") || !strings.Contains(all, tc.warn) {
			t.Errorf("%s: name %q, data in %q, warnings:\n%s", tc.name, o.cfg.Name, o.cfg.DataDir, all)
		}
	}
}

// TestTrimmingLeavesNoDataBehind: etcd has written data under a name with quotes or blanks around it.
func TestTrimmingLeavesNoDataBehind(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, dir := range []string{`"data"`, "n1\r.etcd"} {
		if err := os.MkdirAll(filepath.Join(dir, "member"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for env, refused := range map[string]bool{
		`ETCD_DATA_DIR="data"`: true, "ETCD_NAME=n1\r": true, `ETCD_DATA_DIR="other"`: false, "ETCD_NAME=n2\r": false,
	} {
		_, _, err := parse(t, nil, env)
		if (err != nil) != refused || refused && !strings.Contains(err.Error(), "rename it") {
			t.Errorf("%q: %v", env, err)
		}
	}
}

// TestConfigFileForms: one configuration file, as different editors and programs save it.
func TestConfigFileForms(t *testing.T) {
	const text = "name: n1\ndata-dir: /data\nheartbeat-interval: 50\nelection-timeout: 500\npeer-transport-security:\n  peer-client-cert-auth: true\n"
	wide := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(u), byte(u>>8))
	}
	path := filepath.Join(t.TempDir(), "etcd.yaml")
	for how, raw := range map[string]string{
		"plain": text, "CRLF": strings.ReplaceAll(text, "\n", "\r\n"), "a byte-order mark": "\ufeff" + text, "UTF-16": string(wide),
		"keys in upper case": strings.ToUpper(text[:strings.Index(text, "/data")]) + text[strings.Index(text, "/data"):],
		"no-break spaces":    strings.ReplaceAll(text, ": ", ": \u00a0"), "quoted": strings.ReplaceAll(text, "n1", `"n1 "`),
	} {
		if err := os.WriteFile(path, []byte(raw), 0o600); err != nil {
			t.Fatal(err)
		}
		o, w, err := parse(t, []string{"--config-file", path})
		if err != nil {
			t.Errorf("%s: %v", how, err)
			continue
		}
		if c := &o.cfg; strings.ToLower(c.Name) != "n1" || c.DataDir != "/data" || c.HeartbeatInterval != 50*time.Millisecond || c.ElectionTimeout != 500*time.Millisecond {
			t.Errorf("%s: %q %q %v %v", how, c.Name, c.DataDir, c.HeartbeatInterval, c.ElectionTimeout)
		}
		if !slices.ContainsFunc(w, func(s string) bool {
			return strings.Contains(s, " peer-transport-security.peer-client-cert-auth: unknown setting")
		}) {
			t.Errorf("%s: warnings %q", how, w)
		}
	}
}

func TestCommandLineOfEtcd(t *testing.T) {
	for _, tc := range []struct{ argv, env, want string }{
		{"pontoon", "HOME=/ ETCD_VERSION=3 ETCDCTL_API=3", ""},
		{"pontoon", "ETCD_NAME=n1", "server"},
		{"pontoon", "ETCD_CONFIG_FILE=etcd.yaml", "server"},
		{"/usr/bin/etcd", "", "server"},
		{"etcd --help", "", "server --help"},
		{"etcd version", "", "version"},
		{"etcd --version", "", "version --output=etcd"},
		{"etcd -version", "", "version --output=etcd"},
		{"pontoon range list", "ETCD_NAME=n1", "range list"},
	} {
		if got := strings.Join(CommandLine(strings.Fields(tc.argv), strings.Fields(tc.env)), " "); got != tc.want {
			t.Errorf("%s with %q: %q, want %q", tc.argv, tc.env, got, tc.want)
		}
	}
}

// TestSystemd: a unit with Type=notify waits for READY=1.
func TestSystemd(t *testing.T) {
	addr := &net.UnixAddr{Name: filepath.Join(t.TempDir(), "notify"), Net: "unixgram"}
	conn, err := net.ListenUnixgram("unixgram", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	t.Setenv("NOTIFY_SOCKET", addr.Name)
	read := func() string {
		buf := make([]byte, 100)
		if err := conn.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
		n, err := conn.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		return string(buf[:n])
	}
	o := newServerOptions()
	if err := o.command().ParseFlags([]string{"--data-dir", t.TempDir(), "--log-level=error", "--engine-cache-bytes=1048576", "--initial-advertise-peer-urls=http://127.0.0.1:1",
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1", "--listen-peer-urls=http://127.0.0.1:0,http://127.0.0.1:0"}); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- runServer(ctx, o) }()
	if got := read(); got != "READY=1" {
		t.Errorf("first %q", got)
	}
	stop()
	if got := read(); got != "STOPPING=1" {
		t.Errorf("then %q", got)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestErrorsQuoteTheValue(t *testing.T) {
	for _, value := range []string{"256 # more", "“256”", "256\u200b"} {
		_, _, err := parse(t, nil, "PONTOON_MAX_TXN_OPS="+value)
		if err == nil || !strings.Contains(err.Error(), fmt.Sprintf("PONTOON_MAX_TXN_OPS=%q", value)) {
			t.Errorf("%q: %v", value, err)
		}
	}
}
