//go:build linux

package applications

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const patroniConfig = `scope: demo
name: %[1]s
restapi: {listen: %[2]q, connect_address: %[2]q}
etcd3: {hosts: %[4]q}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: 30, loop_wait: 2, retry_timeout: 10}
  initdb: [no-sync, {auth: trust}]
postgresql:
  listen: %[3]q
  connect_address: %[3]q
  data_dir: %[5]q
  pgpass: %[1]s.pgpass
  parameters: {unix_socket_directories: "", fsync: "off"}
  basebackup: [no-sync, {checkpoint: fast}]
  authentication: {superuser: {username: postgres}, replication: {username: replicator, password: secret}}
`

var patroniSplits = []string{
	"/service/demo/h", "/service/demo/leader", "/service/demo/members/", "/service/demo/members/p2", "/service/demo/s",
}

// database is a PostgreSQL server and the Patroni that manages it.
type database struct {
	s             *store
	name, address string
	dir           string
	patroni       *process
	rest          api
}

// startDatabases starts a primary and its replica.
func startDatabases(s *store) (primary, replica *database) {
	primary = startDatabase(s, "p1")
	s.await("a primary", 2*time.Minute, primary.rest.serves("/primary"))
	s.await("a table", time.Minute, func(ctx context.Context) error {
		_, err := primary.query(ctx, "create table if not exists steps (name text primary key)")
		return err
	})
	replica = startDatabase(s, "p2")
	s.await("a replica", 2*time.Minute, replica.rest.serves("/replica"))
	return primary, replica
}

func startDatabase(s *store, name string) *database {
	rest := s.freeAddress()
	d := &database{s: s, name: name, address: s.freeAddress(), dir: filepath.Join(s.dir, name), rest: api("http://" + rest)}
	hosts := strings.ReplaceAll(strings.Join(s.Endpoints(), ","), "http://", "")
	cmd := s.daemon("patroni", s.write(name+".yml", fmt.Sprintf(patroniConfig, name, rest, d.address, hosts, d.dir)))
	if os.Getuid() == 0 {
		// PostgreSQL refuses to run as root. In a user namespace it has another ID, and still owns the test's files.
		nobody := []syscall.SysProcIDMap{{ContainerID: 65534, HostID: 0, Size: 1}}
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings, cmd.SysProcAttr.GidMappings = nobody, nobody
	}
	s.t.Cleanup(d.stopPostgres) // after Patroni, which would start it again
	d.patroni = s.run(name, cmd)
	return d
}

// stopPostgres stops the server without a checkpoint. Patroni detaches it, so it would outlive the test.
func (d *database) stopPostgres() {
	file, _ := os.ReadFile(filepath.Join(d.dir, "postmaster.pid"))
	first, _, _ := strings.Cut(string(file), "\n")
	pid, err := strconv.Atoi(first)
	if err != nil || pid <= 0 || syscall.Kill(pid, syscall.SIGQUIT) != nil {
		return // it is not running
	}
	for end := time.Now().Add(10 * time.Second); syscall.Kill(pid, 0) == nil && time.Now().Before(end); {
		time.Sleep(50 * time.Millisecond)
	}
}

func (d *database) query(ctx context.Context, sql string) (string, error) {
	out, err := d.s.command(ctx, "psql", "-XAtq", "-c", sql, "postgres://postgres@"+d.address).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", d.name, err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// writes waits until the database is the primary and commits a row.
func (d *database) writes(step string, limit time.Duration) {
	d.s.t.Helper()
	d.s.await(d.name+" to write after "+step, limit, func(ctx context.Context) error {
		_, err := d.query(ctx, fmt.Sprintf("insert into steps values ('%s') on conflict do nothing", step))
		return errors.Join(err, d.rest.serves("/primary")(ctx))
	})
}

// has waits until the database has the row of a step.
func (d *database) has(step string) {
	d.s.t.Helper()
	d.s.await(d.name+" to have the row of "+step, time.Minute, func(ctx context.Context) error {
		row, err := d.query(ctx, fmt.Sprintf("select name from steps where name = '%s'", step))
		if err == nil && row != step {
			return errors.New("it is missing")
		}
		return err
	})
}

func (d *database) neverLogged(text string) {
	d.s.t.Helper()
	log, err := os.ReadFile(d.patroni.log)
	must(d.s.t, err)
	for line := range strings.Lines(string(log)) {
		if strings.Contains(strings.ToLower(line), text) {
			d.s.t.Fatalf("%s has logged: %s", d.name, line)
		}
	}
}

// switchOver exchanges the roles, which both Patronis can only do through the store.
func switchOver(from, to *database) {
	from.s.await("the switchover", time.Minute, func(ctx context.Context) error {
		if to.rest.serves("/primary")(ctx) == nil {
			return nil // an earlier attempt has timed out, and succeeded
		}
		return from.rest.send(ctx, http.MethodPost, "/switchover", fmt.Sprintf(`{"leader": %q, "candidate": %q}`, from.name, to.name))
	})
	to.writes("the switchover", time.Minute)
	from.s.await(from.name+" to be a replica", time.Minute, from.rest.serves("/replica"))
	from.has("the switchover")
}

// TestPatroni keeps its primary through faults of the store. Then the primary changes, by request and by failure.
func TestPatroni(t *testing.T) {
	// A fault must outlast retry_timeout, after which a primary that cannot reach the store demotes itself.
	const faultTime = 14 * time.Second
	s := startStore(t, patroniSplits...)
	p1, p2 := startDatabases(s)
	steady := func(step string) {
		t.Helper()
		p1.writes(step, 10*time.Second)
		p1.neverLogged("demot")
		p2.has(step)
	}

	n := s.leader()
	must(t, n.Kill())
	time.Sleep(faultTime)
	steady("a killed leader")
	s.restart(n)

	n = s.leader()
	n.Pause()
	time.Sleep(faultTime)
	n.Resume()
	steady("a frozen leader")

	for _, n := range s.Nodes {
		must(t, n.Stop(time.Minute))
		s.restart(n)
	}
	steady("a rolling restart")

	s.grow()
	time.Sleep(faultTime)
	steady("a new node")

	switchOver(p1, p2)
	p2.patroni.kill()
	p2.stopPostgres()
	p1.writes("the failover", 70*time.Second) // the leader key has a TTL of 30 s
}

// TestPatroniMigration replaces etcd in place under a running Patroni, which rejects a response whose Raft term is
// lower than one that it has seen.
func TestPatroniMigration(t *testing.T) {
	s := newStore(t, nodes)
	skipUnlessPatroniComparesTerms(s)
	for _, n := range s.Nodes {
		n.Use("etcd")
	}
	s.start()
	raiseTerm(s, 20)
	p1, p2 := startDatabases(s)
	p1.writes("the start", 10*time.Second)
	p2.has("the start")

	// The old primary keeps its key, because the outage does not count against the lease.
	s.Stop()
	for _, n := range s.Nodes {
		n.Use(s.pontoon)
		n.AddFlags(layout(patroniSplits...)...)
	}
	s.start()
	s.awaitRanges(len(patroniSplits) + 1)
	p1.writes("the migration", time.Minute)
	p2.has("the migration")
	switchOver(p1, p2)
	p1.neverLogged("old known term")
	p2.neverLogged("old known term")
}

func skipUnlessPatroniComparesTerms(s *store) {
	out, err := s.command(s.t.Context(), "patroni", "--version").Output()
	must(s.t, err)
	version := make([]int, 3)
	_, err = fmt.Sscanf(string(out), "patroni %d.%d.%d", &version[0], &version[1], &version[2])
	must(s.t, err)
	if slices.Compare(version, []int{4, 0, 6}) < 0 {
		s.t.Skipf("needs Patroni 4.0.6 or later, found %s", out)
	}
}

// raiseTerm transfers etcd's leadership until the term is higher than any that a new cluster would reach in the test.
func raiseTerm(s *store, term uint64) {
	s.await(fmt.Sprint("term ", term), time.Minute, func(ctx context.Context) error {
		for {
			// Only the leader accepts the request, so ask each member in turn.
			for i, n := range s.Nodes {
				next, err := s.client.Status(ctx, s.Nodes[(i+1)%nodes].Client)
				if err != nil || next.RaftTerm >= term {
					return err
				}
				client, err := clientv3.New(clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()})
				if err != nil {
					return err
				}
				_, _ = client.MoveLeader(ctx, next.Header.MemberId)
				_ = client.Close()
			}
		}
	})
}
