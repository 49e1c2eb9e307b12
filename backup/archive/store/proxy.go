package store

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
)

// documentMax is how much of a response is read to tell who has sent it.
const documentMax = 64 << 10

// storeOnlyTransport turns the pages of a proxy into errors, which the client retries. It would otherwise take any 404 for
// a missing object, and any 200 for an object or a listing. Either makes an intact backup look corrupt.
type storeOnlyTransport struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t storeOnlyTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	notFound := resp.StatusCode == http.StatusNotFound
	labeledAsPage := resp.StatusCode == http.StatusOK && isHTML(resp.Header.Get("Content-Type"))
	if !notFound && !labeledAsPage {
		return resp, nil
	}
	head, err := peek(resp)
	if err != nil {
		_ = resp.Body.Close()
		return nil, err
	}
	foreignNotFound := notFound && !isErrorDocument(head)
	// Some stores label every response as HTML, so the content decides.
	isPage := labeledAsPage && isHTML(http.DetectContentType(head))
	if foreignNotFound || isPage {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("the response %q is not from an S3 service; check the endpoint, and any proxy in front of it", resp.Status)
	}
	return resp, nil
}

// peek returns the beginning of a response's body, and leaves the body whole for the next reader.
func peek(resp *http.Response) ([]byte, error) {
	head, err := io.ReadAll(io.LimitReader(resp.Body, documentMax))
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(head), resp.Body), resp.Body}
	return head, err
}

func isHTML(contentType string) bool { return strings.HasPrefix(contentType, "text/html") }

func isErrorDocument(body []byte) bool {
	var document minio.ErrorResponse
	return xml.Unmarshal(body, &document) == nil && document.Code != ""
}
