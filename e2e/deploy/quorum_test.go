package deploy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// Pods restart so quickly here that clients would miss a short loss of quorum, while a busy machine delays them without
// one. So the tests compare each range's voters with the running processes. They match them by node ID, because a pod
// keeps its name when it loses its volume.

// checkQuorum fails the test if a range has no quorum without a pod that is about to stop.
func (c *cluster) checkQuorum(stopping *pod) {
	if !c.available.Load() {
		return
	}
	ranges, err := c.voters()
	if err != nil && c.t.Context().Err() == nil {
		c.t.Errorf("failed to list the ranges before %s stops: %v", stopping.Name, err)
	}
	total := len(ranges)
	if lost := slices.DeleteFunc(ranges, func(v voters) bool { return len(v.up) > len(v.down) }); len(lost) > 0 && c.t.Context().Err() == nil {
		c.t.Errorf("%d of %d ranges have no quorum once %s stops; %v", len(lost), total, stopping.Name, lost[0])
	}
}

// voters has the names of a range's voters.
type voters struct {
	rangeID  uint64
	up, down []string
}

func (v voters) String() string {
	return fmt.Sprintf("range %d has the voters %v up and %v down", v.rangeID, v.up, v.down)
}

// voters covers all ranges and the placement group.
func (c *cluster) voters() (all []voters, err error) {
	// Nodes join and leave while the ranges are listed, so one counts if it is up before or afterwards.
	up := c.nodesUp()
	ranges, err := c.listRanges()
	for began := time.Now(); err != nil && time.Since(began) < retryTimeout && sleep(c.t.Context(), pollInterval); {
		ranges, err = c.listRanges()
	}
	up = append(up, c.nodesUp()...)
	for _, r := range ranges {
		v := voters{rangeID: r.ID}
		for _, replica := range r.Replicas {
			switch id, err := strconv.ParseUint(replica.NodeID, 16, 64); {
			case err != nil:
				return nil, err
			case replica.Learner, replica.Leaving:
			case slices.Contains(up, id):
				v.up = append(v.up, replica.Node)
			default:
				v.down = append(v.down, replica.Node)
			}
		}
		all = append(all, v)
	}
	return all, err
}

// nodesUp returns the IDs of the nodes whose votes count. A restarted node may be behind until it is ready. A new one
// becomes a voter only once it has caught up, which can be long before it is ready.
func (c *cluster) nodesUp() (ids []uint64) {
	for _, p := range c.kubelet.nodes() {
		if p.running.Load() && p.ctx.Err() == nil {
			id := p.nodeID()
			if _, restarted := c.kubelet.everReady.Load(id); p.served.Load() || !restarted {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

type listedRange struct {
	ID       uint64
	Replicas []struct {
		Node, NodeID     string
		Learner, Leaving bool
	}
}

func (c *cluster) listRanges() ([]listedRange, error) {
	pods := slices.DeleteFunc(c.kubelet.nodes(), func(p *pod) bool { return !p.ready.Load() })
	if len(pods) == 0 {
		return nil, errors.New("no pod is ready")
	}
	query := func(result any, args ...string) error {
		// The commands also fail if a replica does not respond, but then they have a result.
		out, err := pods[rand.IntN(len(pods))].exec("pontoon", append(c.withUser(args), "-o", "json")...)
		return cmp.Or(err, json.Unmarshal([]byte(out), result))
	}
	var list struct{ Ranges []listedRange }
	var placement listedRange
	err := errors.Join(query(&list, "range", "list"), query(&placement, "range", "show", "1"))
	if len(list.Ranges) == 0 || len(placement.Replicas) == 0 {
		return nil, cmp.Or(err, errors.New("the result is empty"))
	}
	return append(list.Ranges, placement), nil
}

var serverID = regexp.MustCompile(`etcd_server_id\{server_id="([0-9a-f]{1,16})"`)

// nodeID returns the ID of the pod's node, or 0 if its process has not joined the cluster.
func (p *pod) nodeID() uint64 {
	if id := p.id.Load(); id != 0 {
		return id
	}
	id, err := p.scrapeID()
	if err == nil {
		p.id.Store(id)
	} else if p.served.Load() {
		p.k.t.Logf("%s counts as down, because its node ID is unknown: %v", p.Name, err)
	}
	return p.id.Load()
}

func (p *pod) scrapeID() (uint64, error) {
	resp, err := (&http.Client{Timeout: 5 * time.Second}).Get("http://" + p.ip.String() + ":2381/metrics")
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if match := serverID.FindSubmatch(text); match != nil {
		return strconv.ParseUint(string(match[1]), 16, 64)
	}
	return 0, cmp.Or(err, fmt.Errorf("/metrics returns %s: %.500s", resp.Status, text))
}
