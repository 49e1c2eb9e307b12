package audit

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// chunkBytes is the most that one response has of a file.
const chunkBytes = 1 << 20

// HandOver serves a request of the node that inherits this one's files; see Inherit. Those include the files that this
// node has inherited itself.
func (l *Log) HandOver(ctx context.Context, r *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
	if after := r.GetAfter(); after != nil {
		data, err := l.readChunk(after)
		return &pontoonpb.AuditFilesResponse{Data: data}, err
	}
	if r.GetFinal() {
		l.sealAndDrain(ctx)
	}
	l.writeNow(ctx)
	own, err := l.filesOf(l.cfg.ID)
	if err != nil {
		return nil, err
	}
	inherited, err := l.inheritedFiles()
	if err != nil {
		return nil, err
	}
	offered := append(own, inherited...)
	if !r.GetOperators() {
		offered = slices.DeleteFunc(offered, (*pontoonpb.AuditFile).GetOperators)
	}
	return &pontoonpb.AuditFilesResponse{Files: offered}, nil
}

// readChunk returns the bytes of a file that follow those which the heir has.
func (l *Log) readChunk(after *pontoonpb.AuditFile) ([]byte, error) {
	f, err := l.cfg.FS.Open(l.directoryOf(idOf(after).series).path(after.Number))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // it was the oldest, and is gone
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, chunkBytes)
	n, err := f.ReadAt(data, after.Size)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	// The heir only appends to its copy, so a power failure must not take back what it has been sent.
	return data[:n], f.Sync()
}
