package cli

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// ReadPassword reads the value of --password-stdin. White space around it is part of it.
func ReadPassword(stdin io.Reader) (string, error) {
	lines := bufio.NewScanner(textfile.NewReader(stdin))
	lines.Scan()
	switch password := lines.Text(); {
	case lines.Err() != nil:
		return "", fmt.Errorf("--password-stdin: failed to read standard input: %w", lines.Err())
	case password == "":
		return "", errors.New("--password-stdin: expected a password on the first line of standard input")
	case !utf8.ValidString(password) || strings.ContainsRune(password, 0):
		return "", errors.New("--password-stdin: invalid encoding of standard input: expected UTF-8, or UTF-16 with a byte-order mark")
	}
	return lines.Text(), nil
}

// ClientTLS loads the files for a connection to endpoints. A CA file that would verify nothing may have any content.
func ClientTLS(files transport.TLSInfo, endpoints []string) (*tls.Config, error) {
	if files.InsecureSkipVerify || len(endpoints) > 0 && strings.HasPrefix(endpoints[0], "http://") {
		files.TrustedCAFile = ""
	}
	return tlsserve.ClientConfig(files)
}
