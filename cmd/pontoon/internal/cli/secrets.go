package cli

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// ReadPassword reads the value of --password-stdin. White space around it may be intended, so it only causes a warning.
func ReadPassword(stdin io.Reader, warnings io.Writer) (string, error) {
	lines := bufio.NewScanner(textfile.NewReader(stdin))
	lines.Scan()
	switch password := lines.Text(); {
	case lines.Err() != nil:
		return "", fmt.Errorf("--password-stdin: failed to read standard input: %w", lines.Err())
	case password == "":
		return "", errors.New("--password-stdin: expected a password on the first line of standard input")
	case !utf8.ValidString(password) || strings.ContainsRune(password, 0):
		return "", errors.New("--password-stdin: invalid encoding of standard input: expected UTF-8, or UTF-16 with a byte-order mark")
	case strings.TrimSpace(password) != password:
		fmt.Fprintln(warnings, "Warning: the password on standard input begins or ends with white space, which clients must send too.")
	}
	return lines.Text(), nil
}

// ClientTLS loads the files for a connection to endpoints. A CA file that would verify nothing may have any content.
func ClientTLS(files transport.TLSInfo, endpoints []string) (*tls.Config, error) {
	return clientTLS(files, endpoints, os.Stderr)
}

func clientTLS(files transport.TLSInfo, endpoints []string, warnings io.Writer) (*tls.Config, error) {
	if files.InsecureSkipVerify || len(endpoints) > 0 && strings.HasPrefix(endpoints[0], "http://") {
		files.TrustedCAFile = ""
	}
	cfg, err := tlsserve.ClientConfig(files)
	if err == nil && files.TrustedCAFile != "" {
		warnOfMarkedCAs(warnings, files.TrustedCAFile)
	}
	return cfg, err
}

func warnOfMarkedCAs(w io.Writer, file string) {
	// A pipe, as in --cacert <(…), has been consumed, and opening it again could block.
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		return
	}
	raw, _ := os.ReadFile(file) // it was readable a moment ago
	if subjects := tlsserve.MarkedCAs(raw); len(subjects) > 0 {
		fmt.Fprintf(w, "warning: %s: %s: %q\n", file, tlsserve.MarkedCAsWarning, subjects)
	}
}
