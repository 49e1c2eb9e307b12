package salvage

import (
	"bytes"
	"context"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestSaveDuringMemberAdd includes the directory of a new member that was still waiting for its votes.
func TestSaveDuringMemberAdd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		c.put(t, "k1", "the saved value")
		first, peer := c.nodes[0], url.URL{Scheme: "http", Host: "10.0.0.4:2380"}
		if err := first.PutSetting(t.Context(), setting.Balance, []byte(`{"paused":{"finish":true}}`)); err != nil {
			t.Fatal(err)
		}
		if _, err := first.AddMember(t.Context(), "", []string{peer.String()}); err != nil {
			t.Fatal(err)
		}
		cfg := node.Default()
		cfg.Name, cfg.DataDir, cfg.AdvertisePeerURLs = "n4", dirOf(3), []url.URL{peer}
		cfg.FS, cfg.Headless, cfg.CacheBytes, cfg.MemTableBytes = c.disk, true, 1<<20, 1<<20
		cfg.InitialClusterState, cfg.InitialCluster = node.ClusterExisting, []node.Member{
			{Name: "n1", PeerURLs: []string{"http://10.0.0.1:2380"}}, {Name: "n4", PeerURLs: []string{peer.String()}},
		}
		cfg.Introduce = func(ctx context.Context, _ string, r *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			return first.Introduce(ctx, r)
		}
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			return c.net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID)), nil
		}
		added, err := node.New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		c.nodes = append(c.nodes, added)
		if err := added.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		select {
		case <-added.Ready():
			t.Error("the new member did not wait for its votes")
		case <-time.After(5 * time.Second):
		}

		o := Options{FS: c.crash(), Dirs: []string{dirOf(0), dirOf(1), dirOf(3)}, Confirm: func(*Survey) error { return nil }}
		var file bytes.Buffer
		err = Save(context.Background(), o, func(s *backup.Snapshot) error {
			_, err := s.WriteTo(&file)
			return err
		})
		if err != nil || !bytes.Contains(file.Bytes(), []byte("the saved value")) {
			t.Errorf("the value was not saved: %v", err)
		}
	})
}
