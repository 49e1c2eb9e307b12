package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

var (
	//go:embed testdata/runtime.go
	runtimeFile string
	//go:embed testdata/maps.go
	mapsFile string
)

const (
	beforeLock = "§ replayBeforeLock(sys.GetCallerPC());"
	importSys  = `§ "internal/runtime/sys";`
)

// Each edit replaces all occurrences of old in the files that match a pattern, and fails unless there are count of
// them. § stands for the old text. Edits add no lines, so stack traces match the installed sources.
var edits = []struct {
	files    string
	count    int
	old, new string
}{
	// Turns.
	{"runtime/proc.go", 1, `gogetenv("GOMAXPROCS")`, `"1"`},
	{"runtime/debug.go", 1, "return int(numCPUStartup)", "return 1"},
	{"runtime/panic.go", 1, "\tunlock(&paniclk)", "\treplayCrashed();§"},
	{"runtime/proc.go", 1, "func runqput(pp *p, gp *g, next bool) {", "§ if replayPut(gp, next) { return }"},
	{"runtime/proc.go", 1, "\t// global runq\n", "if gp := replayPick(); gp != nil { return gp, false, false }§"},
	{"runtime/proc.go", 1, "func Gosched() {", "§ if replayed(getg()) { mcall(replayYield); return }"},
	{"runtime/synctest.go", 1, "\tgp.bubble = bubble\n", "\tgp.bubble = bubble; replayEnter(gp)\n"},
	{"runtime/synctest.go", 1, "changegstatus(gp *g, oldval, newval uint32) {", "§ replayStatus(gp, newval)"},

	// Pauses.
	{"runtime/runtime2.go", 1, "valgrindStackID uintptr", "§; group *replayGroup"},
	{"runtime/proc.go", 1, "newg.bubble = callergp.bubble", "§; newg.group = callergp.group"},
	{"runtime/time.go", 1, "\tperiod int64", "§; group *replayGroup"},
	{"runtime/time.go", 2, "t.isFake = true", "§; t.group = getg().group"},
	{"runtime/time.go", 1, "gp.bubble = bubble", "§; gp.group = t.group"},
	{"runtime/synctest.go", 2, "gp.waitreason.isIdleInSynctest()", "replayIdle(gp)"},

	// Seeded preemption.
	{"sync/*mutex.go", 2, "import (", importSys},
	{"sync/*mutex.go", 2, "Mutex) Lock() {", beforeLock},
	{"sync/rwmutex.go", 1, "Mutex) RLock() {", beforeLock},
	{"sync/runtime.go", 1, "func fatal(string)", "§; func replayBeforeLock(uintptr)"},

	// Random choices.
	{"runtime/select.go", 1, "cheaprandn(uint32(norder + 1))", "replayChoice() % uint32(norder+1)"},
	{"runtime/time.go", 1, "cheaprand()", "replayChoice()"},
	{"runtime/rand.go", 1, "linkname rand\nfunc rand()", "linkname realRand\nfunc realRand()"},
	{"os/tempfile.go", 1, "runtime_rand runtime.rand", "runtime_rand runtime.realRand"},
	{"math/rand/rand.go", 1, "runtime_rand runtime.rand", "runtime_rand runtime.replayRand"},
	{"math/rand/v2/rand.go", 1, "runtime_rand runtime.rand", "runtime_rand runtime.replayRand"},

	// Map order. The portable hash function does not depend on the CPU's features.
	{"internal/runtime/maps/runtime_alg.go", 1, "func AlgInit() {", "§ hashkey = replayHashKey; return"},
	{"internal/runtime/maps/table.go", 2, "Offset = rand()", "Offset = replayOffset(typ, m)"},
	{"internal/runtime/maps/*.go", 21, "makeProbeSeq(h1(hash)", "makeProbeSeq(replayH1(typ, hash)"},

	// A select starts its timers in the order of their channels' addresses. Use the order of creation instead.
	{"runtime/chan.go", 1, "bubble   *synctestBubble", "§; serial uintptr"},
	{"runtime/chan.go", 1, "c.elemtype = elem", "§; c.serial = replayChannels.Add(1)"},
	{"runtime/select.go", 1, "sortkey() uintptr {", "§ return c.serial"},

	// Real time: collections do not empty pools, and mutexes do not enter starvation mode.
	{"runtime/mgc.go", 1, "if poolcleanup != nil", "§ && replay.root == nil"},
	{"runtime/sema.go", 1, "func internal_sync_nanotime() int64 {", "§ if replayed(getg()) { return 1 }"},
}

// editToolchain returns the new text of each file below src that the overlay adds or changes.
func editToolchain(src string) (map[string]string, error) {
	texts := map[string]string{
		filepath.Join(src, "runtime/replay.go"):               runtimeFile,
		filepath.Join(src, "internal/runtime/maps/replay.go"): mapsFile,
	}
	for _, e := range edits {
		paths, err := filepath.Glob(filepath.Join(src, e.files))
		if err != nil {
			return nil, err
		}
		found := 0
		for _, path := range paths {
			text, ok := texts[path]
			if !ok {
				data, err := os.ReadFile(path)
				if err != nil {
					return nil, err
				}
				text = string(data)
			}
			if n := strings.Count(text, e.old); n > 0 && !strings.HasSuffix(path, "_test.go") {
				found += n
				texts[path] = strings.ReplaceAll(text, e.old, strings.ReplaceAll(e.new, "§", e.old))
			}
		}
		if found != e.count {
			return nil, fmt.Errorf("unsupported Go version: %s has %q %d times, expected %d; "+
				"use the version in go.mod, or update e2e/internal/simulate/overlay.go", e.files, e.old, found, e.count)
		}
	}
	return texts, nil
}

// writeOverlay writes the texts to dir, and returns the path of an overlay that has them and the files of the overlay
// extra, if any. The build cache depends only on the texts, so dir may be temporary.
func writeOverlay(dir string, texts map[string]string, extra string) (string, error) {
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	if extra != "" {
		data, err := os.ReadFile(extra)
		if err != nil {
			return "", err
		}
		if err := json.Unmarshal(data, &overlay); err != nil {
			return "", fmt.Errorf("invalid overlay %s: %w", extra, err)
		}
	}
	for path, text := range texts {
		edited := filepath.Join(dir, fmt.Sprint(len(overlay.Replace), "-", filepath.Base(path)))
		if err := os.WriteFile(edited, []byte(text), 0o644); err != nil {
			return "", err
		}
		overlay.Replace[path] = edited
	}
	data, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, data, 0o644)
}
