package namespace

import (
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/status"
)

// Result translates the result of a unary call.
func (p Prefix) Result(resp any, err error) (any, error) {
	if err != nil {
		return nil, p.Error(err)
	}
	return p.Response(resp), nil
}

// Response returns the response to a translated request as the user sees it. It shares keys and values with resp, which is
// not modified.
func (p Prefix) Response(resp any) any {
	if len(p) == 0 {
		return resp
	}
	switch r := resp.(type) {
	case *pb.RangeResponse:
		return p.rangeResponse(r)
	case *pb.RangeStreamResponse:
		return &pb.RangeStreamResponse{RangeResponse: p.rangeResponse(r.RangeResponse)}
	case *pb.PutResponse:
		return p.putResponse(r)
	case *pb.DeleteRangeResponse:
		return p.deleteResponse(r)
	case *pb.TxnResponse:
		return p.txnResponse(r)
	case *pb.WatchResponse:
		return &pb.WatchResponse{
			Header: r.Header, WatchId: r.WatchId, Created: r.Created, Canceled: r.Canceled, CompactRevision: r.CompactRevision,
			CancelReason: p.text(r.CancelReason), Fragment: r.Fragment, Events: p.events(r.Events),
		}
	case *pb.LeaseTimeToLiveResponse:
		out := &pb.LeaseTimeToLiveResponse{Header: r.Header, ID: r.ID, TTL: r.TTL, GrantedTTL: r.GrantedTTL}
		for _, full := range r.Keys {
			if key := p.Strip(full); key != nil { // root can attach any key to the lease
				out.Keys = append(out.Keys, key)
			}
		}
		return out
	case *pontoonpb.KeysResponse:
		return &pontoonpb.KeysResponse{
			Children: mapped(r.Children, p.child), Next: p.Strip(r.Next), Revision: r.Revision, Separator: r.Separator,
			Bytes: r.Bytes, Keys: r.Keys, Estimated: r.Estimated,
		}
	}
	return resp
}

func (p Prefix) rangeResponse(r *pb.RangeResponse) *pb.RangeResponse {
	if len(r.GetKvs()) == 0 {
		return r
	}
	return &pb.RangeResponse{Header: r.Header, Kvs: p.KeyValues(r.Kvs), More: r.More, Count: r.Count}
}

func (p Prefix) putResponse(r *pb.PutResponse) *pb.PutResponse {
	if r.GetPrevKv() == nil {
		return r
	}
	return &pb.PutResponse{Header: r.Header, PrevKv: p.keyValue(new(mvccpb.KeyValue), r.PrevKv)}
}

func (p Prefix) deleteResponse(r *pb.DeleteRangeResponse) *pb.DeleteRangeResponse {
	if len(r.GetPrevKvs()) == 0 {
		return r
	}
	return &pb.DeleteRangeResponse{Header: r.Header, Deleted: r.Deleted, PrevKvs: p.KeyValues(r.PrevKvs)}
}

func (p Prefix) txnResponse(r *pb.TxnResponse) *pb.TxnResponse {
	return &pb.TxnResponse{Header: r.GetHeader(), Succeeded: r.GetSucceeded(), Responses: mapped(r.GetResponses(), p.responseOp)}
}

func (p Prefix) responseOp(op *pb.ResponseOp) *pb.ResponseOp {
	out := &pb.ResponseOp{}
	switch o := op.GetResponse().(type) {
	case *pb.ResponseOp_ResponseRange:
		out.Response = &pb.ResponseOp_ResponseRange{ResponseRange: p.rangeResponse(o.ResponseRange)}
	case *pb.ResponseOp_ResponsePut:
		out.Response = &pb.ResponseOp_ResponsePut{ResponsePut: p.putResponse(o.ResponsePut)}
	case *pb.ResponseOp_ResponseDeleteRange:
		out.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: p.deleteResponse(o.ResponseDeleteRange)}
	case *pb.ResponseOp_ResponseTxn:
		out.Response = &pb.ResponseOp_ResponseTxn{ResponseTxn: p.txnResponse(o.ResponseTxn)}
	}
	return out
}

// KeyValues translates a part of a response.
func (p Prefix) KeyValues(kvs []*mvccpb.KeyValue) []*mvccpb.KeyValue {
	if len(p) == 0 {
		return kvs
	}
	out, copies := make([]*mvccpb.KeyValue, len(kvs)), make([]mvccpb.KeyValue, len(kvs))
	for i, kv := range kvs {
		out[i] = p.keyValue(&copies[i], kv)
	}
	return out
}

// keyValue translates kv into out, and returns out.
func (p Prefix) keyValue(out, kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	out.Key, out.Value, out.Lease = p.Strip(kv.Key), kv.Value, kv.Lease
	out.CreateRevision, out.ModRevision, out.Version = kv.CreateRevision, kv.ModRevision, kv.Version
	return out
}

func (p Prefix) events(events []*mvccpb.Event) []*mvccpb.Event {
	out := make([]*mvccpb.Event, len(events))
	copies := make([]struct {
		event mvccpb.Event
		kv    mvccpb.KeyValue
	}, len(events))
	for i, e := range events {
		out[i] = &copies[i].event
		out[i].Type, out[i].Kv = e.Type, p.keyValue(&copies[i].kv, e.Kv)
		if e.PrevKv != nil {
			out[i].PrevKv = p.keyValue(new(mvccpb.KeyValue), e.PrevKv)
		}
	}
	return out
}

func (p Prefix) child(c *pontoonpb.KeyChild) *pontoonpb.KeyChild {
	return &pontoonpb.KeyChild{Key: p.Strip(c.Key), Directory: c.Directory, Bytes: c.Bytes, Keys: c.Keys, ModRevision: c.ModRevision}
}

// Error translates the keys in the text of an error, which may be nil.
func (p Prefix) Error(err error) error {
	if len(p) == 0 || err == nil {
		return err
	}
	s := status.Convert(err)
	if text := p.text(s.Message()); text != s.Message() {
		return status.Error(s.Code(), text)
	}
	return err
}

// hidden replaces a key outside the namespace, such as a range boundary.
const hidden = "(hidden)"

// text translates the keys in a message. Messages quote keys, so any quoted string but a user's name is taken for one.
func (p Prefix) text(message string) string {
	var out strings.Builder
	for {
		i := strings.IndexByte(message, '"')
		if i < 0 {
			return strings.ReplaceAll(out.String()+message, "("+hidden+")", hidden)
		}
		out.WriteString(message[:i])
		quoted, err := strconv.QuotedPrefix(message[i:])
		if err != nil {
			return out.String() + hidden // the message was truncated inside a key
		}
		full, _ := strconv.Unquote(quoted) // QuotedPrefix has checked it
		switch key, inside := strings.CutPrefix(full, string(p)); {
		case strings.HasSuffix(message[:i], "user "):
			out.WriteString(quoted)
		case inside:
			out.WriteString(strconv.Quote(key))
		default:
			out.WriteString(hidden)
		}
		message = message[i+len(quoted):]
	}
}
