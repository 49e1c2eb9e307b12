package auth

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"testing"

	"github.com/golang-jwt/jwt/v5"
)

// A key in PEM may have a byte-order mark. In a secret it counts, or tokens from etcd and older nodes would be invalid.
func TestJWTKeyWithByteOrderMark(t *testing.T) {
	der, err := x509.MarshalPKCS8PrivateKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	file := append([]byte("\ufeff"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	if err := (&jwtTokens{method: jwt.SigningMethodEdDSA}).setKeys(file, nil); err != nil {
		t.Error(err)
	}
	hmac := &jwtTokens{method: jwt.SigningMethodHS256}
	if err := hmac.setKeys(file, nil); err != nil || len(hmac.signKey.([]byte)) != len(file) {
		t.Errorf("the secret was changed, or rejected: %v", err)
	}
}
