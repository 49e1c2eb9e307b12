package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

const (
	plantedKey      = "/app/key"
	plantedValue    = "planted-value-7f3a"
	plantedPassword = "planted-password-91c2"
)

var bcryptHash = regexp.MustCompile(`\$2a\$\d\d\$`)

// operatorCommands are the commands that an operator may run, in an order in which each of them succeeds. $RANGE has the
// planted key. $FOLLOWER has one of its replicas, and $SPARE has none.
var operatorCommands = []string{
	"cluster status", "cluster events", "cluster settings", "cluster retention", "version --cluster",
	"cluster finish-upgrade", // it only finds that there is nothing to do
	"balance plan", "balance settings repairAfter=10m", "balance simulate --live $OUT/rules.yaml",
	"cluster settings replication=", "quota list", "tenant list", "tenant show blue", "tenant namespace list",
	"top clients", "top nodes", "top prefixes", "top ranges", "top users", "top watchers",
	"debug memory", "debug slow", "debug transactions", "debug bundle --out $OUT/bundle.tar.gz",
	"node list", "node show n1", "node explain n1", "node label n1 rack=r1", "node log n1 debug",
	"range list", "range show $RANGE", "range explain $RANGE", "range check $RANGE",
	"range transfer-leader $RANGE --to $FOLLOWER", "range move $RANGE --from $FOLLOWER --to $SPARE",
	"job list", "job show $JOB", "job cancel $JOB",
	"range split /x/1 /x/2", "range merge /x/1", "range presplit /y/ --ranges 2", "range scatter /y/",
	"rule set /z/ --replicas 5", "rule list", "rule remove /z/",
	"balance pause", "balance wait --timeout 1s", "balance resume",
	"node drain n2 --no-wait", "node undrain n2", "node decommission n2 --no-wait",
}

// rootCommands are denied to an operator, also as a dry run. $ROOT has backups that root has made.
var rootCommands = []string{
	"audit", "cluster settings custom=x", "cluster retention 1h", "range recover",
	"snapshot save $OUT/snapshot.db", "backup create $OUT/backups", "backup schedule $OUT/backups", "backup schedule",
	"backup restore $ROOT --prefix /app/",
	"quota set /app/ --keys 1", "quota remove /blue/", "tenant create green --certificate", "tenant set blue --keys 1",
	"tenant delete blue", "tenant forget red", "tenant leases list", "tenant leases revoke --tenant blue",
	"tenant namespace set alice /alice/", "tenant namespace remove blue",
	"adopt start old --from $ENDPOINT --prefix /app/ --as /old/", "adopt status", "adopt cut old --writers-stopped", "adopt abort old",
	"adopt forget old",
	"keys du", "keys ls /app/", "keys dump /app/", "keys load /app/ $OUT/input.jsonl", "keys rm /app/", "keys undo /app/ --to 1",
}

// localCommands work on files that the user can read anyway, or start servers. The console only passes on calls.
var localCommands = []string{
	"backup list", "backup prune", "backup verify", "snapshot restore", "snapshot status", "import", "salvage", "server", "dev", "console",
	"context add", "context list", "context remove", "context use",
}

// TestOperatorSeesNoSecrets plants a value and a password, and looks for them in everything that an operator can obtain.
func TestOperatorSeesNoSecrets(t *testing.T) {
	longtest.Skip(t)
	d := startDev(t, "--nodes=5")
	defer d.Stop(t)
	root := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}
	for user, role := range map[string]string{"root": "root", "oncall": auth.OperatorRole} {
		root.must(root.cli.UserAdd(t.Context(), user, "pw"))
		root.must(root.cli.UserGrantRole(t.Context(), user, role))
	}
	root.must(root.cli.AuthEnable(t.Context()))
	root = root.as("root")
	root.run(0, "balance settings replicas=3 --yes", "")
	root.awaitThreeReplicas()
	root.plantSecrets()

	oncall := root.as("oncall")
	oncall.dir = t.TempDir()
	oncall.callEveryMethod()
	oncall.runEveryCommand(root.dir)
	root.must(nil, filepath.WalkDir(oncall.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if name := entry.Name(); !slices.Contains([]string{"bundle.tar.gz", "rules.yaml", "input.jsonl"}, name) {
			t.Errorf("an operator has made the cluster write %s", path)
		}
		data, err := os.ReadFile(path)
		oncall.wantNoSecret(path, data)
		return err
	}))
}

// plantSecrets passes the secrets through reads, watches, transactions and logins while all nodes log at debug level.
func (h tenantHost) plantSecrets() {
	ctx := h.t.Context()
	for i := range 5 {
		h.run(0, fmt.Sprintf("node log n%d debug", i+1), "")
	}
	h.cli.Watch(ctx, plantedKey, clientv3.WithPrevKV())
	h.put(plantedKey, plantedValue)
	unchanged := clientv3.Compare(clientv3.Value(plantedKey), "=", plantedValue)
	h.must(h.cli.Txn(ctx).If(unchanged).Then(clientv3.OpPut(plantedKey, plantedValue), clientv3.OpGet(plantedKey)).Commit())
	h.must(h.cli.UserAdd(ctx, "alice", plantedPassword))
	h.must(h.cli.Authenticate(ctx, "alice", plantedPassword))
	h.create("blue")
	h.must(h.as("blue").cli.Grant(ctx, 600))
	h.create("red")
	for _, command := range []string{
		"tenant set blue --keys 1000", "tenant delete red --yes", "backup create $DIR",
		"cluster settings custom=" + plantedValue + " --yes",
		"balance pause replicas leaders hot spread --yes", // or the operator's node label would move the planted key's range
	} {
		h.run(0, command, "")
	}
}

// awaitThreeReplicas waits until the planted key's range has only three replicas.
func (h tenantHost) awaitThreeReplicas() {
	admin := pontoonpb.NewAdminClient(h.cli.ActiveConnection())
	for {
		shown, err := admin.RangeShow(h.t.Context(), &pontoonpb.RangeShowRequest{Key: []byte(plantedKey)})
		h.must(shown, err)
		if len(shown.Range.Range.Replicas) == 3 && len(shown.Range.Replicas) == 3 {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// wantNoSecret looks for the secrets in data, also in their usual encodings and inside archives.
func (h tenantHost) wantNoSecret(where string, data []byte) {
	h.t.Helper()
	for _, secret := range []string{plantedValue, plantedPassword} {
		for _, text := range []string{secret, hex.EncodeToString([]byte(secret)), base64.RawStdEncoding.EncodeToString([]byte(secret))} {
			if bytes.Contains(data, []byte(text)) {
				h.t.Errorf("%s has %s", where, secret)
			}
		}
	}
	if bcryptHash.Match(data) {
		h.t.Errorf("%s has a password hash", where)
	}
	if unzipped, err := gzip.NewReader(bytes.NewReader(data)); err == nil {
		data, err := io.ReadAll(unzipped)
		h.must(nil, err)
		h.wantNoSecret(where+", unzipped,", data)
		return
	}
	archive := tar.NewReader(bytes.NewReader(data))
	for file, err := archive.Next(); err == nil; file, err = archive.Next() {
		data, err := io.ReadAll(archive)
		h.must(nil, err)
		h.wantNoSecret(where+" "+file.Name, data)
	}
}

// callEveryMethod calls each method with an empty request, and with one that asks for the planted key.
func (h tenantHost) callEveryMethod() {
	for _, method := range guard.Methods() {
		req, resp := messagesOf(method)
		if req == nil {
			continue
		}
		h.call(method, req, resp)
		m := req.ProtoReflect()
		for _, name := range []protoreflect.Name{"key", "prefix", "name"} {
			if f := m.Descriptor().Fields().ByName(name); f != nil && f.Kind() == protoreflect.BytesKind {
				m.Set(f, protoreflect.ValueOfBytes([]byte(filepath.Dir(plantedKey))))
				h.call(method, req, resp)
				m.Set(f, protoreflect.ValueOfBytes([]byte(plantedKey)))
				h.call(method, req, resp)
			}
		}
	}
	watch := &pb.WatchCreateRequest{Key: []byte(plantedKey), StartRevision: 1}
	h.call(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watch}}, &pb.WatchResponse{})

	// A bundle is redacted by the command, so the parts are checked as the nodes send them.
	admin := pontoonpb.NewAdminClient(h.cli.ActiveConnection())
	about, err := admin.NodeDebug(h.t.Context(), &pontoonpb.NodeDebugRequest{})
	h.must(about, err)
	for _, part := range about.Parts {
		resp, err := admin.NodeDebug(h.t.Context(), &pontoonpb.NodeDebugRequest{Part: part.Name})
		h.must(resp, err)
		h.wantNoSecret(part.Name, resp.Data)
	}
}

// messagesOf returns an empty request and response for a method. They are nil for health checks and for the stream that
// carries other calls.
func messagesOf(method string) (req, resp proto.Message) {
	service, name, _ := strings.Cut(method[1:], "/")
	var input, output protoreflect.FullName
	switch {
	case strings.HasPrefix(service, "v3"): // locks and elections, whose messages Pontoon declares itself
		name = strings.Replace(name, "Observe", "Leader", 1)
		input, output = protoreflect.FullName("pontoonpb."+name+"Request"), protoreflect.FullName("pontoonpb."+name+"Response")
	case strings.HasSuffix(service, ".Health"), strings.HasSuffix(service, ".Calls"):
		return nil, nil
	default:
		d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + name))
		input, output = d.(protoreflect.MethodDescriptor).Input().FullName(), d.(protoreflect.MethodDescriptor).Output().FullName()
	}
	in, _ := protoregistry.GlobalTypes.FindMessageByName(input)
	out, _ := protoregistry.GlobalTypes.FindMessageByName(output)
	return in.New().Interface(), out.New().Interface()
}

// call checks all responses of a call, and its error. A stream that stays open is canceled after a second.
func (h tenantHost) call(method string, req, resp proto.Message) {
	timeout := time.Minute
	if method == pb.Watch_Watch_FullMethodName {
		timeout = time.Second
	}
	ctx, cancel := context.WithTimeout(h.t.Context(), timeout)
	defer cancel()
	s, err := h.cli.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	h.must(s, err)
	_ = s.SendMsg(req) // RecvMsg returns the error
	_ = s.CloseSend()
	for err = s.RecvMsg(resp); err == nil; err = s.RecvMsg(resp) {
		data, _ := proto.Marshal(resp)
		h.wantNoSecret("the response of "+method, data)
	}
	h.wantNoSecret("the error of "+method, []byte(err.Error()))
}

// runEveryCommand also checks that a dry run predicts whether a command is permitted.
func (h tenantHost) runEveryCommand(backups string) {
	h.must(nil, os.WriteFile(filepath.Join(h.dir, "rules.yaml"), []byte("rules:\n- prefix: /z/\n  replicas: 5\n"), 0o600))
	h.must(nil, os.WriteFile(filepath.Join(h.dir, "input.jsonl"), []byte(`{"key":"/app/new","value":"v"}`+"\n"), 0o600))
	tested := slices.Clone(localCommands)
	for _, line := range slices.Concat(rootCommands, operatorCommands) {
		variables := h.placementVariables()
		variables["OUT"], variables["ROOT"], variables["ENDPOINT"] = h.dir, backups, h.cli.Endpoints()[0]
		if strings.Contains(line, "$JOB") {
			plan, err := pontoonpb.NewAdminClient(h.cli.ActiveConnection()).Plan(h.t.Context(), &pontoonpb.PlanQuery{})
			h.must(plan, err)
			pin := slices.IndexFunc(plan.Jobs, func(j *pontoonpb.JobRecord) bool { return j.UntilUnix > 0 })
			variables["JOB"] = fmt.Sprint(plan.Jobs[pin].Id)
		}
		args := strings.Fields(os.Expand(line, func(name string) string { return variables[name] }))
		command, _, err := newRootCommand().Find(args)
		h.must(command, err)
		tested = append(tested, strings.TrimPrefix(command.CommandPath(), "pontoon "))
		args = append(args, "--user=oncall:pw", "--endpoints="+variables["ENDPOINT"])
		if command.Flags().Lookup("yes") != nil {
			args = append(args, "--yes")
		}
		allowed := slices.Contains(operatorCommands, line)
		if command.Flags().Lookup("dry-run") != nil {
			h.wantPermission(allowed, append(slices.Clone(args), "--dry-run"))
		}
		h.wantPermission(allowed, args)
	}
	for _, command := range leafCommands(newRootCommand()) {
		if name := strings.TrimPrefix(command.CommandPath(), "pontoon "); !slices.Contains(tested, name) {
			h.t.Errorf("add %q to operatorCommands or rootCommands", name)
		}
	}
}

func (h tenantHost) wantPermission(allowed bool, args []string) {
	var out bytes.Buffer
	code := run(args, strings.NewReader(""), &out, &out)
	command := strings.Join(args, " ")
	h.wantNoSecret("the output of "+command, out.Bytes())
	denied := strings.Contains(out.String(), "permission denied")
	reportsPause := strings.HasPrefix(command, "balance wait") && code == cli.ExitUnwell
	if served := code == 0 || reportsPause; denied == allowed || served != allowed {
		h.t.Errorf("%s: allowed should be %v, but the exit code is %d:\n%s", command, allowed, code, &out)
	}
}

// placementVariables returns the range of the planted key, and names of nodes by their part in it.
func (h tenantHost) placementVariables() map[string]string {
	h.awaitThreeReplicas() // a move that began before the pause may still have a learner
	shown, err := pontoonpb.NewAdminClient(h.cli.ActiveConnection()).RangeShow(h.t.Context(), &pontoonpb.RangeShowRequest{Key: []byte(plantedKey)})
	h.must(shown, err)
	members, err := h.cli.MemberList(h.t.Context())
	h.must(members, err)
	variables := map[string]string{"RANGE": fmt.Sprint(shown.Range.Range.Id)}
	for _, m := range members.Members {
		switch {
		case m.ID == shown.Range.Leader:
		case slices.ContainsFunc(shown.Range.Replicas, func(r *pontoonpb.ReplicaStatus) bool { return r.Node == m.ID }):
			variables["FOLLOWER"] = m.Name
		default:
			variables["SPARE"] = m.Name
		}
	}
	return variables
}
