package archive

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"google.golang.org/protobuf/proto"
)

// A piece is compressed with zstd, and then perhaps encrypted with age. Its content is
//
//	"pontoon piece 1\n"  { uvarint(length) BackupEvent } …  0  uvarint(number of events)
//
// Events are in key order, each key's newest version first. Earlier releases could repeat some; see repeats.go.
const (
	pieceMagic = "pontoon piece 1\n"
	// eventBytesMax bounds the length of an event, so that a damaged length does not take all memory. It is
	// far above what a request may write.
	eventBytesMax = 1 << 30
	// windowBytes bounds the memory that a reader needs for a piece. Many are read at once.
	windowBytes = 1 << 20
)

func checkEventSize(n uint64) error {
	if n > eventBytesMax {
		return fmt.Errorf("invalid event size of %d bytes", n)
	}
	return nil
}

// encoder writes the events of a piece.
type encoder struct {
	out      *zstd.Encoder
	seal     io.Closer // ends the encryption; nil: there is none
	versions int64
	buf      []byte
	message  pontoonpb.BackupEvent
}

// newEncoder begins a piece. If there are recipients, only they can read it.
func newEncoder(w io.Writer, recipients []age.Recipient) (*encoder, error) {
	e := &encoder{}
	if len(recipients) > 0 {
		sealed, err := age.Encrypt(w, recipients...)
		if err != nil {
			return nil, err
		}
		w, e.seal = sealed, sealed
	}
	var err error
	e.out, err = zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes))
	if err == nil {
		_, err = io.WriteString(e.out, pieceMagic)
	}
	return e, err
}

func (e *encoder) add(ev *kvevent.Event) error {
	m := &e.message
	m.Key, m.Rev, m.Op, m.Create = ev.Key, int64(ev.Rev), ev.Op, int64(ev.Create)
	m.Version, m.Lease, m.Tombstone, m.Value = ev.Version, ev.Lease, ev.Tombstone, ev.Value
	size := uint64(proto.Size(m))
	if err := checkEventSize(size); err != nil {
		return err
	}
	e.buf = binary.AppendUvarint(e.buf[:0], size)
	var err error
	if e.buf, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend(e.buf, m); err != nil {
		return err
	}
	e.versions++
	_, err = e.out.Write(e.buf)
	return err
}

// close ends the piece. A piece that is not closed cannot be read.
func (e *encoder) close() error {
	_, err := e.out.Write(binary.AppendUvarint([]byte{0}, uint64(e.versions)))
	err = errors.Join(err, e.out.Close())
	if e.seal != nil {
		err = errors.Join(err, e.seal.Close())
	}
	return err
}

// decoder reads the events of a piece.
type decoder struct {
	z        *zstd.Decoder
	in       *bufio.Reader
	versions uint64
	buf      []byte
}

// newDecoder begins to read a piece. identities is empty if the piece is not encrypted.
func newDecoder(r io.Reader, identities []age.Identity) (*decoder, error) {
	if len(identities) > 0 {
		opened, err := age.Decrypt(r, identities...)
		if err != nil {
			return nil, err
		}
		r = opened
	}
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8*windowBytes))
	if err != nil {
		return nil, err
	}
	d := &decoder{z: z, in: bufio.NewReaderSize(z, 32<<10)}
	magic := make([]byte, len(pieceMagic))
	if _, err := io.ReadFull(d.in, magic); err != nil {
		d.close()
		return nil, cutShort(err)
	}
	if string(magic) != pieceMagic {
		d.close()
		return nil, fmt.Errorf("invalid header %q: not a backup piece, or written by a newer release", magic)
	}
	return d, nil
}

func (d *decoder) close() { d.z.Close() }

// cutShort turns the end of the file into an error.
func cutShort(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// next returns the next event, which is the caller's, or nil behind the last one.
func (d *decoder) next() (*kvevent.Event, error) {
	n, err := binary.ReadUvarint(d.in)
	if err != nil {
		return nil, cutShort(err)
	}
	if n == 0 {
		return nil, d.finish()
	}
	if err := checkEventSize(n); err != nil {
		return nil, err
	}
	if uint64(cap(d.buf)) < n {
		d.buf = make([]byte, n)
	}
	buf := d.buf[:n]
	if _, err := io.ReadFull(d.in, buf); err != nil {
		return nil, cutShort(err)
	}
	var m pontoonpb.BackupEvent
	if err := proto.Unmarshal(buf, &m); err != nil { // copies the bytes
		return nil, err
	}
	d.versions++
	return &kvevent.Event{
		Key: m.Key, Rev: ids.Revision(m.Rev), Op: m.Op, Create: ids.Revision(m.Create),
		Version: m.Version, Lease: m.Lease, Tombstone: m.Tombstone, Value: m.Value,
	}, nil
}

func (d *decoder) finish() error {
	n, err := binary.ReadUvarint(d.in)
	if err != nil {
		return cutShort(err)
	}
	if n != d.versions {
		return fmt.Errorf("found %d events, expected %d", d.versions, n)
	}
	if _, err := d.in.ReadByte(); err != io.EOF { // reads the checksum of zstd, too
		return errors.Join(errors.New("unexpected trailing data"), err)
	}
	return nil
}

// ParseIdentities reads a file of identities, as age-keygen writes it.
func ParseIdentities(r io.Reader) ([]age.Identity, error) { return age.ParseIdentities(r) }

// ParseRecipients parses age public keys, such as age1…, and checks that they can be used together.
func ParseRecipients(keys []string) ([]age.Recipient, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	//lint:ignore SA1019 The replacement rejects classic keys, which would stop the backup schedules that use them.
	out, err := age.ParseRecipients(strings.NewReader(strings.Join(keys, "\n")))
	if err != nil {
		return nil, fmt.Errorf("invalid recipient: expected an age public key, as printed by age-keygen: %w", err)
	}
	// age parses a mix of post-quantum and classic keys, but refuses to encrypt for it.
	if _, err := age.Encrypt(io.Discard, out...); err != nil {
		return nil, fmt.Errorf("failed to encrypt for these recipients: %w", err)
	}
	return out, nil
}
