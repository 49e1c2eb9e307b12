package recovery

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// startEvent describes the recovery that starts now. It can be recorded only once placement has a quorum.
func (r *run) startEvent() *pontoonpb.Event {
	var names []string
	for _, n := range r.report.Lost {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	text := "range recover started"
	if r.report.Interrupted {
		text = "range recover resumed"
	}
	if len(names) > 0 {
		text += ": " + strings.Join(names, ", ") + " declared lost"
	}
	return &pontoonpb.Event{TimeUnixMs: r.s.cfg.Wall.Now().UnixMilli(), Kind: overview.EventRecovery, Text: text}
}

// endEvent describes what the recovery has done.
func (r *run) endEvent() *pontoonpb.Event {
	empty := 0
	for _, g := range r.report.Ranges {
		if g.Empty {
			empty++
		}
	}
	text := "range recover finished: " + humanize.GroupedCount(len(r.report.Ranges)-empty, "range") + " rebuilt"
	if empty > 0 {
		text += fmt.Sprintf(", %d recreated empty", empty)
	}
	return &pontoonpb.Event{TimeUnixMs: r.s.cfg.Wall.Now().UnixMilli(), Kind: overview.EventRecovery, Text: text, Ended: true}
}

// record adds an event to the log that `pontoon cluster events` shows, unless an earlier attempt has added it.
func (r *run) record(ctx context.Context, e *pontoonpb.Event) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	client := r.s.cfg.Client
	settings, err := client.CurrentSettings(ctx)
	if err != nil {
		return err
	}
	events := overview.Events(settings[overview.RecoveriesSetting])
	if slices.ContainsFunc(events, func(o *pontoonpb.Event) bool { return proto.Equal(o, e) }) {
		return nil
	}
	return client.PutSetting(ctx, overview.RecoveriesSetting, overview.AddEvents(events, []*pontoonpb.Event{e}, r.s.cfg.Wall.Agreed()))
}
