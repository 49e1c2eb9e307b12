package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/api/concurrency"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// handleRecipes serves the JSON form of both services.
func handleRecipes(mux *gw.ServeMux, conn *grpc.ClientConn) error {
	return errors.Join(
		forward(mux, conn, concurrency.LockService, "Lock", "/v3/lock/lock", message[pontoonpb.LockRequest], message[pontoonpb.LockResponse]),
		forward(mux, conn, concurrency.LockService, "Unlock", "/v3/lock/unlock", message[pontoonpb.UnlockRequest], message[pontoonpb.UnlockResponse]),
		forward(mux, conn, concurrency.ElectionService, "Campaign", "/v3/election/campaign",
			message[pontoonpb.CampaignRequest], message[pontoonpb.CampaignResponse]),
		forward(mux, conn, concurrency.ElectionService, "Proclaim", "/v3/election/proclaim",
			message[pontoonpb.ProclaimRequest], message[pontoonpb.ProclaimResponse]),
		forward(mux, conn, concurrency.ElectionService, "Leader", "/v3/election/leader",
			message[pontoonpb.LeaderRequest], message[pontoonpb.LeaderResponse]),
		forward(mux, conn, concurrency.ElectionService, "Resign", "/v3/election/resign",
			message[pontoonpb.ResignRequest], message[pontoonpb.ResignResponse]),
		forwardObserve(mux, conn))
}

func message[T any, M interface {
	*T
	proto.Message
}]() proto.Message {
	return M(new(T))
}

// jsonCall is a JSON request on its way through the gateway.
type jsonCall struct {
	w       http.ResponseWriter
	r       *http.Request
	in, out gw.Marshaler
	ctx     context.Context
}

// handleJSON makes f serve requests to a path whose body is a message.
func handleJSON(
	mux *gw.ServeMux, method, path string, newReq func() proto.Message, f func(c *jsonCall, req proto.Message) error,
) error {
	return mux.HandlePath(http.MethodPost, path, func(w http.ResponseWriter, r *http.Request, _ map[string]string) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		c := &jsonCall{w: w, r: r}
		c.in, c.out = gw.MarshalerForRequest(mux, r)
		var err error
		if c.ctx, err = gw.AnnotateContext(ctx, mux, r, method, gw.WithHTTPPathPattern(path)); err != nil {
			gw.HTTPError(ctx, mux, c.out, w, r, err)
			return
		}
		req := newReq()
		if err := c.in.NewDecoder(r.Body).Decode(req); err != nil && !errors.Is(err, io.EOF) {
			gw.HTTPError(c.ctx, mux, c.out, w, r, status.Errorf(codes.InvalidArgument, "%v", err))
			return
		}
		if err := f(c, req); err != nil {
			gw.HTTPError(c.ctx, mux, c.out, w, r, err)
		}
	})
}

func forward(
	mux *gw.ServeMux, conn grpc.ClientConnInterface, service, method, path string,
	newReq, newResp func() proto.Message,
) error {
	full := "/" + service + "/" + method
	return handleJSON(mux, full, path, newReq, func(c *jsonCall, req proto.Message) error {
		var md gw.ServerMetadata
		resp := newResp()
		err := conn.Invoke(c.ctx, full, req, resp, grpc.Header(&md.HeaderMD), grpc.Trailer(&md.TrailerMD))
		c.ctx = gw.NewServerMetadataContext(c.ctx, md)
		if err == nil {
			gw.ForwardResponseMessage(c.ctx, mux, c.out, c.w, c.r, resp, mux.GetForwardResponseOptions()...)
		}
		return err
	})
}

func forwardObserve(mux *gw.ServeMux, conn *grpc.ClientConn) error {
	const full = "/" + concurrency.ElectionService + "/Observe"
	return handleJSON(mux, full, "/v3/election/observe", message[pontoonpb.LeaderRequest],
		func(c *jsonCall, req proto.Message) error {
			stream, err := conn.NewStream(c.ctx, &grpc.StreamDesc{ServerStreams: true}, full)
			if err == nil {
				err = stream.SendMsg(req)
			}
			if err == nil {
				err = stream.CloseSend()
			}
			var md gw.ServerMetadata
			if err == nil {
				md.HeaderMD, err = stream.Header()
			}
			if err != nil {
				return err
			}
			c.ctx = gw.NewServerMetadataContext(c.ctx, md) // without it the gateway sends no response
			gw.ForwardResponseStream(c.ctx, mux, c.out, c.w, c.r, func() (proto.Message, error) {
				m := &pontoonpb.LeaderResponse{}
				return m, stream.RecvMsg(m)
			}, mux.GetForwardResponseOptions()...)
			return nil
		})
}
