package bundle

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

var anyHash = regexp.MustCompile(`#[0-9a-f]{10}`)

// TestRedact: keys are hashed, wherever they are. What is no key stays as it is.
func TestRedact(t *testing.T) {
	r := NewRedactor()
	r.Keep = []string{"/var/lib/pontoon"}
	for _, tc := range []struct{ kind, in, out string }{
		{"key", "/registry/pods/default/web-1", "/registry/pods/#"},
		{"key", "/registry/pods/", "/registry/pods/"},
		{"key", "/registry/pods0", "/registry/#"},
		{"key", "/registry/acme.example/x/y", "/registry/#/#"},
		{"key", "registry/pods/x/y", "#/#/#"},
		{"key", "session:alice:4f9a", "#"},
		{"key", "a.b.c.d", "#"},
		{"key", "", ""},
		{"key", "/", "/"},
		{"key", "/a/", "/#/"},

		{"text", `no range has the key "/a/b/c/d"`, `no range has the key "/#/#/#"`},
		{"text", `keys ["a b", "a\"c") of n1`, `keys ["#", "#") of n1`},
		{"text", "range 7 (/a/b/cn=c,d/) is cut", "range 7 (/#/#/#) is cut"},
		{"text", `an end that is missing: "a b`, `an end that is missing: "#"`},
		{"text", `"4111111111111111" "10.0.0.7:2380" "http://a" "/var/lib/pontoon"`, `"#" "#" "#/#/#" "/#/#/#"`},
		{"text", `connection error: desc = "transport: no \"a\""`, `connection error: desc = "transport: no \"#\""`},
		{"text", "the setting quota/user/a b is not a quota: x", "the setting (left out) is not a quota: x"},
		{"text", "pebble: keys out of order: alice#12,SET", "pebble: keys out of order: #"},
		{"text", "KV/Put at /src/router/kv.go:12 +0x1", "KV/Put at /src/router/kv.go:12 +0x1"},
		{"text", "nothing can be written to Pods x/web", "nothing can be written to (left out)"},
		{"text", "8,120 writes/s, p99 11 ms", "8,120 writes/s, p99 11 ms"},
		{"text", "at http://10.0.0.7:2380,https://n1:2379/", "at http://10.0.0.7:2380,https://n1:2379/"},
		{"text", "to s3://alice:s3cr3t@bucket/prod?secret=s3cr3t", "to s3://bucket/#"},
		{"text", "proxy alice:s3cr3t@10.0.0.1:80", "proxy 10.0.0.1:80"},
		{"text", "/var/lib/pontoon/data/12.sst: no space", "/var/lib/pontoon/data/12.sst: no space"},
	} {
		got := r.Key(tc.in)
		if tc.kind == "text" {
			got = r.Text(tc.in)
		}
		if anyHash.ReplaceAllString(got, "#") != tc.out {
			t.Errorf("%s %q: %q, want %q", tc.kind, tc.in, got, tc.out)
		}
	}
	if a, b := r.Key("/a/b/c"), r.Text(`"/a/b/c"`); `"`+a+`"` != b || a == r.Key("/a/b/d") ||
		a == NewRedactor().Key("/a/b/c") {
		t.Errorf("a key has the hashes %s and %s, another one %s", a, b, r.Key("/a/b/d"))
	}
}

// TestRedactStructures: keys in messages, settings and log lines have the same hash, and fields with secrets
// have none of it.
func TestRedactStructures(t *testing.T) {
	r := NewRedactor()
	key := r.Key("/a/b/secret")
	message := string(r.Message(&pontoonpb.SettingsResponse{Settings: []*pontoonpb.SettingRecord{
		{
			Name:  "quota/prefix//a/b/secret",
			Value: []byte(`{"prefix":"/a/b/secret","bytes":9007199254740993,"password":"secret"}`),
		},
		{Name: "balance", Value: []byte(`{"LeaderPolicy":"spread"}`)},
		{Name: "secret", Value: []byte(`"secret"`)},
	}})) + string(r.Message(&pontoonpb.RangesResponse{Ranges: []*pontoonpb.RangeRow{
		{
			What: "Secrets secret",
			Range: &pontoonpb.Descriptor{
				Id:    7,
				Start: ids.UserKey([]byte("/a/b/secret")),
				End:   ids.UserSpace.End,
			},
		},
	}}))
	const head = `{"ts":"2026-12-23T14:31:07.000000Z","level":"warn","caller":"a/b/c/slow.go:77",` +
		`"msg":"slow request"`
	line := head + `,"keys":["\"/a/b/secret\"","[\"/a/b/secret\", end)"],` +
		`"prefix":"/a/b/secret","token":"secret","n":7}`
	log := string(r.Log([]byte(line + "\nnot JSON: /a/b/secret\n")))
	for _, text := range []string{message, log} {
		if strings.Contains(text, "secret") || strings.Count(text, key) < 2 {
			t.Errorf("%s is not everywhere in the place of the key:\n%s", key, text)
		}
	}
	for _, want := range []string{"9007199254740993", `"spread"`, `"id": 7`, leftOut} {
		if !strings.Contains(message, want) {
			t.Errorf("%s is not in\n%s", want, message)
		}
	}
	if first, _, _ := strings.Cut(log, "\n"); !json.Valid([]byte(first)) || !strings.HasPrefix(first, head) {
		t.Errorf("a log line has become %s", first)
	}
}

// TestRedactProblems: a problem keeps its text and remedy, unless they name an adoption.
func TestRedactProblems(t *testing.T) {
	const text, remedy = "acme has stalled", "restart acme"
	for kind, want := range map[string]int{"adoption-behind": 0, "node-silent": 2} {
		for _, m := range []proto.Message{
			&pontoonpb.OverviewResponse{Problems: []*pontoonpb.Problem{{Kind: kind, Text: text, Remedy: remedy}}},
			&pontoonpb.NodeProblem{Kind: kind, Text: text, Remedy: remedy},
		} {
			got := string(NewRedactor().Message(m))
			if strings.Count(got, "acme") != want || !strings.Contains(got, kind) {
				t.Errorf("got %s, want the kind %s, and the name %d times", got, kind, want)
			}
		}
	}
}

// TestRedactRandomNames puts names of any form into each kind of file.
func TestRedactRandomNames(t *testing.T) {
	const canary = "CANARY"
	pieces := []string{
		canary, canary, "/", ".", ":", "|", "=", " ", ",", `"`, `\`, "\n", "\xff", "(", ")", "7", "://", "@",
		"/registry/", "/var/lib/pontoon", "/s", ".go:1", "KV/", "…",
	}
	seed := longtest.NextSeed(t)
	rnd := rand.New(rand.NewPCG(seed, 0))
	r := NewRedactor()
	r.Keep = []string{"/var/lib/pontoon"}
	for range 2000 {
		name := ""
		for range 1 + rnd.IntN(6) {
			name += pieces[rnd.IntN(len(pieces))]
		}
		q := strconv.Quote(name)
		escaped := q[1 : len(q)-1]
		line, err := json.Marshal(map[string]any{
			"msg": "no key " + q, "error": "truncated: " + q[:len(q)-1], "keys": []string{q, "[" + q + ", end)"},
			"prefix": name, "user": escaped, "certificate": escaped,
			"request": map[string]any{"role": escaped, "setting": "quota/user/" + escaped, "key": escaped},
		})
		if err != nil {
			t.Fatal(err)
		}
		files := [][]byte{r.Log(line), r.Metrics([]byte("m{quota=" + q + ",adoption=" + q + "} 1\n"))}
		for _, m := range []proto.Message{
			&pontoonpb.SlowRequest{Key: []byte(name), What: name, User: name, Error: "failed at " + q},
			&pontoonpb.MemoryFlow{Client: name, Prefix: []byte(name)},
			&pontoonpb.Paused{By: name, Text: "paused by " + name},
			&pontoonpb.RangesResponse{Next: name},
			&pontoonpb.SettingRecord{Name: "quota/prefix/" + name, Value: []byte(name)},
			&pontoonpb.SettingRecord{Name: "quota/prefix/" + name, Value: []byte(q)},
			&pontoonpb.SettingRecord{Name: name, Value: []byte(q)},
		} {
			files = append(files, r.Message(m))
		}
		for _, f := range files {
			if bytes.Contains(f, []byte(canary)) {
				t.Fatalf("seed %d: %q leaks in %s", seed, name, f)
			}
		}
	}
}

// TestArchiveSize: an archive leaves out its largest files if it would be too large, and says so.
func TestArchiveSize(t *testing.T) {
	a := New()
	a.AddProfile("large", "", make([]byte, BytesMax))
	a.AddProfile("small", "", make([]byte, 100))
	a.Miss("n4", errors.New("cannot be reached"))
	files := a.Files()
	if len(files) != 2 || files[0].Name != "missing.txt" || files[1].Name != "small" {
		t.Fatalf("%d files", len(files))
	}
	if text := string(files[0].Data); !strings.Contains(text, "large: ") ||
		!strings.Contains(text, "n4: cannot be reached") {
		t.Errorf("missing: %s", text)
	}
	var out bytes.Buffer
	if err := a.Write(&out, "dir", files); err != nil || out.Len() == 0 {
		t.Errorf("%d bytes, %v", out.Len(), err)
	}
}

// TestLeft: what a node has left is found, and key files in its directory are not.
func TestLeft(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		LeftDir + "/" + LastLog:   `{"level":"error","msg":"the disk is gone"}` + "\n",
		LeftDir + "/" + CrashFile: "panic: no \"/a/b/secret\"\n",
		"audit/000001.jsonl":      "old\n", "audit/000002.jsonl": `{"keys":[{"key":"/a/b/secret"}]}` + "\n",
		"fixtures/client/key.pem": "secret",
	} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	a := New()
	if err := a.AddLeft(dir); err != nil {
		t.Fatal(err)
	}
	var all string
	for _, f := range a.Files() {
		all += f.Name + ": " + string(f.Data)
	}
	for _, want := range []string{
		"the disk is gone", a.Redactor.Key("/a/b/secret"), "000002.jsonl: {", "fixtures/client/key.pem",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("%q is not in\n%s", want, all)
		}
	}
	if strings.Contains(all, "secret") {
		t.Errorf("a secret is in\n%s", all)
	}
	if err := a.AddLeft(dir + "/none"); err == nil {
		t.Error("a directory that is not there has left something")
	}
}
