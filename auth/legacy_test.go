package auth

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// TestEarlierReleasesKeepTheirResults: the digests are those that the code of 0.8.0 computes. They must never change.
func TestEarlierReleasesKeepTheirResults(t *testing.T) {
	for release, want := range map[Release]string{Release06: "bc42764d32a568a7", Release08: "7c2cdbcc7799fabf"} {
		apply := func(s *State, c *pontoonpb.AuthCommand) (Result, []Record) { return s.ApplyAs(release, c) }
		if got := digestOfResults(t, apply); got != want {
			t.Errorf("release %d: got the digest %s, want %s", release, got, want)
		}
	}
}

// digestOfResults applies a fixed series of random commands, and hashes their errors and records.
func digestOfResults(t *testing.T, apply func(*State, *pontoonpb.AuthCommand) (Result, []Record)) string {
	digest, rng := sha256.New(), rand.New(rand.NewPCG(1, 0))
	oneOf := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	for range 100 {
		s := build(t, NewState(), userAdd("root"), give("root", "root"))
		for step := range int64(300) {
			user, prefix := oneOf("u", "v", "w"), []byte(oneOf("a", "a/", "b"))
			requests := []proto.Message{
				&pontoonpb.NamespaceSetRequest{User: user, Prefix: prefix}, &pontoonpb.NamespaceRemoveRequest{User: user},
				userAdd(user), userDelete(user), enable, disable,
				roleAdd(user), roleDelete(user), give(user, oneOf("u", "v")), take(user, oneOf("u", "v")),
			}
			c := command(t, requests[rng.IntN(len(requests))], byNode)
			switch method := oneOf("", "", "", "", "", "", "", "", "", "TenantAdd", "TenantClose", "TenantRemove"); method {
			case "TenantAdd":
				c = command(t, &pontoonpb.TenantAddCommand{Name: user, Prefix: prefix, PasswordHash: []byte(oneOf("", "hash"))}, byNode)
				c.Method = method
			case "TenantClose", "TenantRemove":
				c = command(t, s.Tenant(prefix), byNode)
				c.Method = method
			}
			c.TokenKey = make([]byte, tokenKeySize)
			c.Start = &pontoonpb.TenantStart{Prefix: prefix, Revision: step + 2, Empty: rng.IntN(2) == 0, AuthVersion: s.Version()}
			result, records := apply(s, c)
			fmt.Fprintln(digest, result.Err, result.Fence, result.Version)
			for _, r := range records {
				value, _ := proto.MarshalOptions{Deterministic: true}.Marshal(r.Value)
				fmt.Fprintf(digest, "%q %q\n", r.Key, value)
			}
		}
	}
	return fmt.Sprintf("%.8x", digest.Sum(nil))
}
