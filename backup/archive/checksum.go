package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
)

// Every JSON file of an archive ends with a checksum:
//
//	{…,"checksum":"HEX"}
//
// HEX is the SHA-256 of the file's name, a newline, and the JSON object without this field. The name is
// included so that swapped files are detected. Earlier releases ignore the field.
const (
	checksumField = `,"checksum":"`
	checksumBytes = len(checksumField) + 2*sha256.Size + len(`"}`)
)

var errChecksum = errors.New("checksum mismatch: the file is corrupt")

// marshal returns the content of a JSON file. v is a struct with at least one field.
func marshal(name string, v any) ([]byte, error) {
	body, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return withChecksum(name, body), nil
}

func withChecksum(name string, body []byte) []byte {
	sum := sha256.Sum256(slices.Concat([]byte(name+"\n"), body))
	return fmt.Appendf(slices.Clone(body[:len(body)-1]), `%s%x"}`, checksumField, sum)
}

// unmarshal parses a JSON file, and reports whether it has a checksum.
//
// Earlier releases wrote none. Such a file is accepted only if encoding v reproduces it. That detects a
// corrupt field name, which would otherwise read as an absent field, and a corrupt checksum field, which
// would otherwise make a new file look like an old one.
func unmarshal(name string, data []byte, v any) (checksummed bool, err error) {
	if n := len(data) - checksumBytes; n > 0 && bytes.HasPrefix(data[n:], []byte(checksumField)) {
		body := append(slices.Clone(data[:n]), '}')
		if !bytes.Equal(withChecksum(name, body), data) {
			return false, errChecksum
		}
		return true, json.Unmarshal(body, v)
	}
	var found bytes.Buffer
	if err := errors.Join(json.Compact(&found, data), json.Unmarshal(data, v)); err != nil {
		return false, errors.New("invalid JSON: the file is corrupt or truncated")
	}
	if want, err := json.Marshal(v); err != nil || !bytes.Equal(found.Bytes(), want) {
		return false, errors.New("unexpected or missing fields: the file is corrupt")
	}
	return false, nil
}

// readJSON reads a JSON file, and reports whether it has a checksum.
func (a *Archive) readJSON(ctx context.Context, name string, v any) (checksummed bool, err error) {
	data, err := io.ReadAll(a.open(ctx, name))
	if err != nil {
		return false, err
	}
	if checksummed, err = unmarshal(name, data, v); err != nil {
		return false, &DamagedError{Object: name, Cause: err}
	}
	return checksummed, nil
}

// getJSON reads a JSON file.
func (a *Archive) getJSON(ctx context.Context, name string, v any) error {
	_, err := a.readJSON(ctx, name, v)
	return err
}

// putJSON writes a JSON file, replacing any older one.
func (a *Archive) putJSON(ctx context.Context, name string, v any) error {
	data, err := marshal(name, v)
	if err != nil {
		return err
	}
	return a.store.Put(ctx, name, bytes.NewReader(data))
}

// file is a data file as a manifest describes it: a piece, users or settings.
type file struct {
	name   string
	size   int64
	sha256 []byte
}

// files returns the data files that a manifest names.
func (m *Manifest) files() (out []file) {
	for i := range m.Pieces {
		if p := &m.Pieces[i]; p.Name != "" {
			out = append(out, p.file())
		}
	}
	if m.Users != nil {
		out = append(out, m.Users.file())
	}
	if m.Settings != nil {
		out = append(out, m.Settings.file())
	}
	return out
}

func (p *Piece) file() file    { return file{p.Name, p.Size, p.SHA256} }
func (u *Users) file() file    { return file{u.Name, u.Size, u.SHA256} }
func (s *Settings) file() file { return file{s.Name, s.Size, s.SHA256} }

// verify reads the rest of the object, and compares all of it with the manifest.
func (o *object) verify(f file) error {
	if _, err := io.Copy(io.Discard, o); err != nil {
		return err
	}
	if o.at != f.size {
		return &DamagedError{
			Object: o.name, Cause: fmt.Errorf("%w (%d of %d bytes)", errChecksum, o.at, f.size),
		}
	}
	if !bytes.Equal(f.sha256, o.sum.Sum(nil)) {
		return &DamagedError{Object: o.name, Cause: errChecksum}
	}
	return nil
}

// compare reads a data file and compares it with the manifest.
func (a *Archive) compare(ctx context.Context, f file) error { return a.open(ctx, f.name).verify(f) }

func isDamaged(err error) bool { return errors.As(err, new(*DamagedError)) }
