package adoptcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func newStatusCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "status [NAME|ID…]",
		Short: "Show the progress of adoptions",
		Long: "Show how far each adoption has come, how old its copy is, and when it was last compared with its source.\n" +
			"Metrics and alerts identify an adoption by its ID.",
		Example:           "  pontoon adopt status\n  pontoon adopt status blue -o json",
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, names []string) error {
			return o.Show(cmd, func(ctx context.Context, conn *cli.Conn) (cli.Answer, error) {
				a, err := newAdopter(ctx, conn)
				if err != nil {
					return nil, err
				}
				return describe(ctx, a, names...)
			})
		},
	}
	o.Register(cmd)
	return cmd
}

// result is the output of all the commands.
type result struct {
	Adoptions    []adoption  `json:"adoptions,omitzero"`
	Plan         *adopt.Plan `json:"plan,omitempty"`
	PauseSeconds float64     `json:"pauseSeconds,omitempty"`
	Removed      string      `json:"removed,omitempty"`
	DryRun       bool        `json:"dryRun,omitempty"`
	Damaged      []string    `json:"warnings,omitempty"` // about adoptions without a usable record
	text         string
}

type adoption struct {
	adopt.Spec
	ID           string      `json:"id"` // its label in metrics
	Phase        adopt.Phase `json:"phase"`
	ScannedKeys  int64       `json:"scannedKeys"`
	TotalKeys    int64       `json:"totalKeys"`
	Revision     int64       `json:"revision"` // the last one of the source that was applied completely
	CaughtUp     time.Time   `json:"caughtUp,omitzero"`
	IdenticalAt  int64       `json:"identicalAt,omitempty"`
	Behind       bool        `json:"behind,omitempty"`
	ReopenSource string      `json:"reopenSource,omitempty"` // the command that undoes --stop-source
	Warnings     []string    `json:"warnings,omitempty"`
}

// describe returns the named adoptions, or all.
func describe(ctx context.Context, a *adopt.Adopter, names ...string) (r *result, err error) {
	r = &result{Adoptions: []adoption{}}
	records := make([]adopt.Record, len(names))
	for i := 0; i < len(names) && err == nil; i++ {
		records[i], err = find(ctx, a, names[i])
	}
	if len(names) == 0 {
		if records, r.Damaged, err = a.Survey(ctx); len(records)+len(r.Damaged) == 0 {
			r.text = "No adoptions."
		}
	}
	for _, rec := range records {
		wait, failed := a.CompactionWait(ctx, &rec, defaultHistory)
		row := adoption{
			Spec: rec.Spec, ID: rec.ID(), Phase: rec.Phase, ScannedKeys: rec.Keys, TotalKeys: rec.Total, Revision: rec.Whole.Source,
			CaughtUp: rec.CaughtUp, IdenticalAt: rec.Compared.Source, Warnings: warnings(&rec, wait),
		}
		if errors.Is(failed, rpctypes.ErrGRPCFutureRev) {
			row.Warnings = append(row.Warnings, "its record is ahead of this cluster's revision: if it was copied from another cluster, "+
				"delete the key "+adopt.RecordPrefix+rec.Name)
		} else {
			err = cmp.Or(err, failed)
		}
		if text, remedy := rec.Trouble(time.Now()); text != "" {
			row.Behind, row.Warnings = true, append(row.Warnings, text+"; "+remedy)
		}
		if rec.Alarm != 0 && rec.Phase == adopt.Done {
			row.ReopenSource = rec.ReopenCommand()
		}
		r.Adoptions = append(r.Adoptions, row)
	}
	return r, err
}

// find returns the adoption with a name, or else with an ID.
func find(ctx context.Context, a *adopt.Adopter, nameOrID string) (adopt.Record, error) {
	named, notFound := a.Get(ctx, nameOrID)
	if !errors.Is(notFound, adopt.ErrNotFound) {
		return named, notFound
	}
	all, _, err := a.Survey(ctx)
	for _, rec := range all {
		if rec.ID() == nameOrID {
			return rec, nil
		}
	}
	return adopt.Record{}, cmp.Or(err, notFound)
}

func warnings(r *adopt.Record, wait time.Duration) (all []string) {
	if wait > 0 {
		all = append(all, fmt.Sprintf("by default, a cut would wait %v (--keep-history): do not stop the writers yet", wait.Round(time.Second)))
	}
	if err := r.CheckOrder(); err != nil {
		all = append(all, err.Error())
	}
	if r.Problem != "" {
		all = append(all, r.Problem)
	}
	switch {
	case r.Phase == adopt.Opening || r.Alarm != 0 && !r.Phase.IsCut():
		all = append(all, "both sides may reject writes: if no cut is running, repeat pontoon adopt cut")
	case r.Forced && r.Whole.Source == 0:
		all = append(all, "the cut was forced on a partial copy")
	case r.Forced:
		all = append(all, fmt.Sprintf("the cut was forced: writes to the source after revision %d are missing", r.Whole.Source))
	}
	return all
}

func (r *result) Warnings() (all []string) {
	for _, a := range r.Adoptions {
		for _, text := range a.Warnings {
			all = append(all, a.Name+": "+text)
		}
	}
	return append(all, r.Damaged...)
}

func (r *result) Print(w io.Writer, wide bool) (err error) {
	if len(r.Adoptions) > 0 {
		t := term.NewTable(w, wide, []string{"NAME", "PREFIX", "PHASE", "KEYS SCANNED", "CAUGHT UP", "COMPARISON"}, "SOURCE")
		for _, a := range r.Adoptions {
			caughtUp := age(a.CaughtUp)
			if a.Phase.IsCut() {
				caughtUp = "-"
			}
			t.Row(a.Name, strconv.Quote(a.As), string(a.Phase), scanned(a.ScannedKeys, a.TotalKeys), caughtUp, verdict(a.IdenticalAt), a.From.String())
		}
		err = t.End()
	}
	if r.text != "" {
		fmt.Fprintln(w, r.text)
	}
	return err
}

func scanned(keys, total int64) string {
	if keys >= total {
		return humanize.Number(int(keys))
	}
	return humanize.Number(int(keys)) + " of " + humanize.Number(int(total))
}

func age(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return max(time.Since(t), 0).Round(10*time.Millisecond).String() + " ago"
}

func verdict(identicalAt int64) string {
	if identicalAt == 0 {
		return "not compared"
	}
	return fmt.Sprint("identical at revision ", identicalAt)
}

// progressTo prints a line for each new phase, every few seconds of a scan, and every minute after that.
func progressTo(w io.Writer) func(adopt.Record) {
	phases, next := map[string]adopt.Phase{}, map[string]time.Time{}
	return func(r adopt.Record) {
		if phases[r.Name] == r.Phase && time.Now().Before(next[r.Name]) {
			return
		}
		text, interval := scanned(r.Keys, r.Total)+" keys", 5*time.Second
		if r.Phase == adopt.Following {
			text, interval = verdict(r.Compared.Source), time.Minute
		}
		phases[r.Name], next[r.Name] = r.Phase, time.Now().Add(interval)
		fmt.Fprintf(w, "%s: %s: %s\n", r.Name, r.Phase, text)
	}
}
