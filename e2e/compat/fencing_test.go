package compat

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strings"
)

// checkFencingTokens acts as a stalled adopt command, which must not change a finished or an unfinished adoption.
func (c *cluster) checkFencingTokens() {
	name, password, _ := strings.Cut(c.user, ":")
	var login struct{ Token string }
	must(c.t, json.Unmarshal(c.post("/v3/auth/authenticate", "", map[string]any{"name": name, "password": password}), &login))
	for _, adoption := range []string{"blue", "grey"} {
		out := c.post("/pontoon/v1/setting/put", login.Token, map[string]any{"name": "adopt/closed/" + adoption, "fencing_token": 1})
		if !bytes.Contains(out, []byte("higher fencing token")) {
			c.t.Errorf("a change of %s with an older token is not rejected: %s", adoption, out)
		}
	}
	c.checkRejected(c.user, "being adopted", "put", "grey/b", "1")
}

// post calls the JSON gateway, and returns the body of its response, whatever the status.
func (c *cluster) post(route, token string, request any) []byte {
	body, err := json.Marshal(request)
	must(c.t, err)
	req, err := http.NewRequestWithContext(c.ctx, http.MethodPost, c.Nodes[0].Client+route, bytes.NewReader(body))
	must(c.t, err)
	if token != "" {
		req.Header.Set("Authorization", token)
	}
	resp, err := http.DefaultClient.Do(req)
	must(c.t, err)
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	must(c.t, err)
	return body
}
