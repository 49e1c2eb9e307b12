package cmdtest

import (
	"os/exec"
	"strings"
	"testing"
)

// Paste gives a shell the indented pontoon commands in a command's output, and returns the arguments that each would get.
func Paste(t *testing.T, output string) (commands [][]string) {
	t.Helper()
	shell, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("needs bash")
	}
	// No argument can contain a NUL, so one follows each argument, and the marker follows each command.
	const marker = "<end of command>"
	var script strings.Builder
	script.WriteString(`pontoon() { printf '%s\0' "$@" '` + marker + "'; }\n")
	for line := range strings.Lines(output) {
		if strings.HasPrefix(line, "  pontoon ") {
			script.WriteString(line)
		}
	}
	cmd := exec.CommandContext(t.Context(), shell)
	cmd.Dir = t.TempDir()
	cmd.Stdin = strings.NewReader(script.String())
	printed, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the shell rejects the commands: %v\n%s\n%s", err, printed, script.String())
	}
	var args []string
	for word := range strings.SplitSeq(string(printed), "\x00") {
		if word != marker {
			args = append(args, word)
			continue
		}
		commands = append(commands, args)
		args = nil
	}
	return commands
}
