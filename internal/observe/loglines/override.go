package loglines

import (
	"fmt"
	"time"

	"go.uber.org/zap/zapcore"
)

// overrideMax keeps a forgotten debug level from filling the disk.
const overrideMax = 24 * time.Hour

// ParseOverride validates the level and the duration that an operator gives for SetFor.
func ParseOverride(name string, d time.Duration) (zapcore.Level, error) {
	level, err := zapcore.ParseLevel(name)
	if err != nil || level > zapcore.ErrorLevel {
		return 0, fmt.Errorf("invalid log level %q: expected debug, info, warn or error", name)
	}
	if d <= 0 || d > overrideMax {
		return 0, fmt.Errorf("invalid log level duration: expected at most %v, got %v", overrideMax, d)
	}
	return level, nil
}
