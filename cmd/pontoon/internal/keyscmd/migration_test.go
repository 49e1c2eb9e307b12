package keyscmd

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var migrationKeys = flag.Int("migration-keys", 2000, "number of keys in TestMigrationBesideWriters")

// object is a value. Its price is in euros, or after the migration in cents, so a second migration would show.
type object struct {
	ID, Updates, Price int
	Cents              bool
}

func (o object) String() string {
	text, _ := json.Marshal(o)
	return string(text)
}

func parseObject(text string) (o object) {
	_ = json.Unmarshal([]byte(text), &o) // a zero object matches no model
	return o
}

// fate is what the writers have done to an object.
type fate struct {
	updates, renames int
	deleted          bool
}

func (h fate) key(id int) string { return fmt.Sprintf("/m/%d/%d", (id+h.renames)%3, id*1000+h.renames) }

type migration struct {
	*cluster
	dir     string
	objects []fate
}

// TestMigrationBesideWriters follows the manual, while clients update, rename and delete keys without migrating them.
func TestMigrationBesideWriters(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	m := &migration{cluster: startCluster(t, "/m/1,/m/2"), dir: t.TempDir(), objects: make([]fate, *migrationKeys)}
	m.writeFile("initial", func(w *json.Encoder) {
		for id := range m.objects {
			m.must(nil, w.Encode(map[string]string{"key": fate{}.key(id), "value": object{ID: id, Price: 1}.String()}))
		}
	})
	m.keys("load", m.path("initial"), "--yes")

	const writers = 3
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for writer := range writers {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(writer), 0))
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				m.write(r.IntN(len(m.objects)/writers)*writers+writer, r.IntN(10))
			}
		})
	}
	repeats := 0
	for pass := 0; m.migrate(m.dump(pass), pass == 0) > 0; pass++ { // later passes find the keys that were renamed meanwhile
		for m.keys("load", m.path("migrated"), "--yes", "--if-unchanged", "--conflicts", m.path("again")) == exitConflicts {
			m.migrate("again", true)
			if repeats++; repeats > 50 {
				t.Fatal("the conflicts do not end")
			}
		}
	}
	stop()
	wg.Wait()
	if repeats == 0 {
		t.Error("the writers have caused no conflict")
	}

	m.readFile(m.dump(-1), func(line map[string]any) {
		got := parseObject(line["value"].(string))
		h := &m.objects[got.ID]
		if want := (object{got.ID, h.updates, 100, true}); got != want || h.deleted || line["key"] != h.key(got.ID) {
			t.Fatalf("%s has %v, after %+v", line["key"], got, *h)
		}
		h.deleted = true
	})
	for id, h := range m.objects {
		if !h.deleted {
			t.Fatalf("%s is missing", h.key(id))
		}
	}
}

// write deletes, renames or updates an object. A repeated attempt has no further effect.
func (m *migration) write(id, choice int) {
	old := m.objects[id]
	next := old
	switch {
	case old.deleted:
		return
	case choice == 0:
		next.deleted = true
	case choice <= 2:
		next.renames++
	default:
		next.updates++
	}
	key := old.key(id)
	m.retry(func(ctx context.Context) error {
		read, err := m.root.Get(ctx, key)
		if err != nil || len(read.Kvs) == 0 {
			return err
		}
		value := parseObject(string(read.Kvs[0].Value))
		if value.Updates < old.updates {
			m.t.Errorf("%s has lost an update", key)
		}
		value.Updates = next.updates
		var ops []clientv3.Op
		if !next.deleted {
			ops = append(ops, clientv3.OpPut(next.key(id), value.String()))
		}
		if next.updates == old.updates {
			ops = append(ops, clientv3.OpDelete(key))
		}
		resp, err := m.root.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", read.Kvs[0].ModRevision)).Then(ops...).Commit()
		if err == nil && !resp.Succeeded {
			return fmt.Errorf("%s keeps changing", key)
		}
		return err
	})
	m.objects[id] = next
}

func (m *migration) path(name string) string { return filepath.Join(m.dir, name) }

// keys returns 0 or exitConflicts.
func (m *migration) keys(verb string, args ...string) int {
	args = append([]string{"keys", verb, "/m/", "--user=root:pw", "--endpoints", strings.Join(m.endpoints, ",")}, args...)
	cmd := pontoon(m.t, args...)
	began := time.Now()
	out, err := cmd.CombinedOutput()
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	m.t.Logf("%s in %v: %s", verb, time.Since(began).Round(time.Millisecond), lines[len(lines)-1])
	if err != nil && cmd.ProcessState.ExitCode() != exitConflicts {
		m.t.Fatalf("%v\n%s", err, out)
	}
	return cmd.ProcessState.ExitCode()
}

func (m *migration) dump(pass int) (name string) {
	name = fmt.Sprint("dump", pass)
	m.keys("dump", "--out", m.path(name))
	return name
}

// migrate is the user's filter. It returns how many lines it has changed, and keeps the others if all is set.
func (m *migration) migrate(input string, all bool) (changed int) {
	m.writeFile("migrated", func(w *json.Encoder) {
		m.readFile(input, func(line map[string]any) {
			value := parseObject(line["value"].(string))
			if value.Cents && !all {
				return
			}
			if !value.Cents {
				value.Price, value.Cents = value.Price*100, true
				changed++
			}
			line["value"] = value.String()
			m.must(nil, w.Encode(line))
		})
	})
	return changed
}

func (m *migration) writeFile(name string, write func(*json.Encoder)) {
	f, err := os.Create(m.path(name))
	m.must(f, err)
	w := bufio.NewWriter(f)
	write(json.NewEncoder(w))
	m.must(nil, w.Flush())
	m.must(nil, f.Close())
}

func (m *migration) readFile(name string, fn func(line map[string]any)) {
	f, err := os.Open(m.path(name))
	m.must(f, err)
	defer f.Close()
	lines := json.NewDecoder(f)
	lines.UseNumber()
	for lines.More() {
		var line map[string]any
		m.must(nil, lines.Decode(&line))
		fn(line)
	}
}
