package simulate

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/quantity"
)

// Duration is a duration in the form "90s" or "1h30m".
type Duration time.Duration

// UnmarshalJSON reads the text form.
func (d *Duration) UnmarshalJSON(b []byte) error {
	v, err := time.ParseDuration(strings.Trim(string(b), `"`))
	if err != nil {
		return fmt.Errorf("invalid duration %s: expected a value such as 90s or 1h30m", b)
	}
	*d = Duration(v)
	return nil
}

// MarshalJSON writes seconds, for scripts.
func (d Duration) MarshalJSON() ([]byte, error) { return json.Marshal(time.Duration(d).Seconds()) }

func (d Duration) String() string {
	text := time.Duration(d).Round(time.Second).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// Amount is a number with an optional unit: 3, 0.5, 64MiB, 5%.
type Amount float64

// UnmarshalJSON reads the text form.
func (a *Amount) UnmarshalJSON(b []byte) error { return a.parse(strings.Trim(string(b), `"`)) }

func (a *Amount) parse(text string) error {
	number, percent := strings.CutSuffix(strings.TrimSpace(text), "%")
	v, ok := quantity.Parse(number)
	if !ok {
		return fmt.Errorf("invalid amount %q: expected a value such as 3, 64MiB or 5%%", text)
	}
	if percent {
		v *= 0.01
	}
	*a = Amount(v)
	return nil
}

// Between is an amount, or an interval with a dash: 8MiB-56MiB.
type Between struct{ Low, High Amount }

// UnmarshalJSON reads the text form.
func (r *Between) UnmarshalJSON(b []byte) error {
	low, high, two := strings.Cut(strings.Trim(string(b), `"`), "-")
	if !two {
		high = low
	}
	if err := r.Low.parse(low); err != nil {
		return err
	}
	if err := r.High.parse(high); err != nil {
		return err
	}
	if r.High < r.Low {
		return fmt.Errorf("invalid interval %s: the lower bound exceeds the upper bound", b)
	}
	return nil
}

func (r Between) pick(rng *rand.Rand) float64 {
	return float64(r.Low) + rng.Float64()*float64(r.High-r.Low)
}

// durationRange is a duration, or an interval with a dash: 1m-10m.
type durationRange struct{ low, high Duration }

// UnmarshalJSON reads the text form.
func (r *durationRange) UnmarshalJSON(b []byte) error {
	low, high, two := strings.Cut(strings.Trim(string(b), `"`), "-")
	if !two {
		high = low
	}
	if r.low.UnmarshalJSON([]byte(low)) != nil || r.high.UnmarshalJSON([]byte(high)) != nil || r.high < r.low {
		return fmt.Errorf("invalid duration %s: expected a value such as 90s, or a rising interval such as 1m-10m", b)
	}
	return nil
}

func (r durationRange) pick(rng *rand.Rand) time.Duration {
	return time.Duration(r.low) + time.Duration(rng.Float64()*float64(r.high-r.low))
}
