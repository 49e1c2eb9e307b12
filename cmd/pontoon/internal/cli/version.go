package cli

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"strings"

	etcdversion "go.etcd.io/etcd/api/v3/version"
)

// Version is the release that this source tree is, or leads to. deploy/release reads it from this line.
const Version = "0.10.0"

type versionInfo struct {
	Version  string `json:"version"`
	EtcdAPI  string `json:"etcdAPI"` // of etcd's release whose API is served
	Revision string `json:"revision,omitempty"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

// revisionOf returns the commit of a build. It is empty if the program was built outside its repository.
func revisionOf(info *debug.BuildInfo) string {
	revision, changed := "", ""
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			revision = s.Value
		case s.Key == "vcs.modified" && s.Value == "true":
			changed = "-dirty"
		}
	}
	if revision == "" { // go install …@VERSION: v0.1.0, or v0.0.0-20260102030405-0123456789ab
		parts := strings.Split(info.Main.Version, "-")
		if last := parts[len(parts)-1]; len(parts) > 2 && len(last) == 12 {
			return last
		}
		return ""
	}
	return revision + changed
}

// FullVersion returns the version with the commit, for logs.
func FullVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		if r := revisionOf(info); r != "" {
			return Version + "+" + r
		}
	}
	return Version
}

// PrintVersion prints the version of this binary. output is text, json or etcd.
func PrintVersion(w io.Writer, output string) error {
	v := versionInfo{Version: Version, EtcdAPI: etcdversion.APIVersion, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info, ok := debug.ReadBuildInfo(); ok {
		v.Revision = revisionOf(info)
	}
	switch output {
	case "etcd": // what etcd --version prints, for scripts that look for a version of etcd
		_, err := fmt.Fprintf(w, "etcd Version: %s\nGit SHA: %s\nGo Version: %s\nGo OS/Arch: %s\n"+
			"Pontoon Version: %s\n", etcdversion.Version, v.Revision, v.Go, v.Platform, v.Version)
		return err
	case "json":
		return WriteJSON(w, v)
	case "text":
		fmt.Fprintf(w, "pontoon Version: %s\netcd API: %s\n", v.Version, v.EtcdAPI)
		if v.Revision != "" {
			fmt.Fprintf(w, "Git SHA: %s\n", v.Revision)
		}
		_, err := fmt.Fprintf(w, "Go Version: %s\nGo OS/Arch: %s\n", v.Go, v.Platform)
		return err
	}
	return Usagef("invalid --output %q: expected text or json", output)
}
