package store

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// The values of the URL parameter "credentials".
const (
	iamCredentials = "iam"
	anonymous      = "anonymous"
)

// credentialsTimeout limits a request for the credentials of a role, including its retries.
const credentialsTimeout = 10 * time.Second

var errNoCredentials = errors.New("no credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
	"or add credentials=iam to the URL to use the machine's IAM role")

// credentialsFor returns the credentials for a bucket.
func credentialsFor(b bucketURL) *credentials.Credentials {
	if b.credentials == anonymous {
		return credentials.NewStatic("", "", "", credentials.SignatureAnonymous)
	}
	c := &chain{optional: b.credentials != iamCredentials}
	if b.credentials != iamCredentials {
		c.sources = []source{
			{"the environment", &credentials.EnvAWS{}},
			{"~/.aws/credentials", &credentials.FileAWSCredentials{}},
		}
	}
	if role, ok := roleSource(b); ok {
		c.sources = append(c.sources, role)
	}
	return credentials.New(c)
}

// source is a provider with a name for errors.
type source struct {
	name string
	credentials.Provider
}

// roleSource returns the source of an IAM role's credentials, if the environment or the URL asks for one. The
// metadata service is never tried on a guess: outside EC2 its address belongs to someone else, or hangs.
//
// The cases are in the order in which credentials.IAM looks at the same variables.
func roleSource(b bucketURL) (_ source, ok bool) {
	direct := &http.Transport{DisableKeepAlives: true} // link-local services must not go through a proxy
	iam := &credentials.IAM{
		Region: b.region, Client: &http.Client{Timeout: credentialsTimeout, Transport: retryTransport{direct}},
	}
	metadata := strings.TrimRight(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
	switch {
	case os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "":
		iam.Endpoint = cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), os.Getenv("AWS_ENDPOINT_URL"))
		direct.Proxy = http.ProxyFromEnvironment
		return source{"the web identity role", iam}, true
	case os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "",
		os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "":
		return source{"the container's role", iam}, true
	case strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true"):
	case metadata != "", b.credentials == iamCredentials:
		iam.Endpoint = metadata
		return source{"the EC2 instance role", iam}, true
	}
	return source{}, false
}

// chain uses the first source that has credentials. Unlike credentials.Chain, it reports a source that
// fails rather than falling back to unsigned requests. credentials.Credentials serializes its calls.
type chain struct {
	sources []source
	current credentials.Provider
	// optional allows unsigned requests if no source is configured: a bucket may admit clients by network.
	optional bool
}

// RetrieveWithCredContext implements credentials.Provider.
func (c *chain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	c.current = nil
	failed := errNoCredentials
	for _, s := range c.sources {
		v, err := s.RetrieveWithCredContext(cc)
		_, isFile := s.Provider.(*credentials.FileAWSCredentials)
		switch {
		case err == nil && v.AccessKeyID != "" && v.SecretAccessKey != "":
			c.current = s.Provider
			return v, nil
		case err != nil && !(isFile && errors.Is(err, fs.ErrNotExist)):
			failed = fmt.Errorf("%w; failed to get them from %s: %v", failed, s.name, err)
		}
	}
	if c.optional && failed == errNoCredentials {
		return credentials.Value{SignerType: credentials.SignatureAnonymous}, nil
	}
	return credentials.Value{}, failed
}

// Retrieve implements credentials.Provider.
func (c *chain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

// IsExpired implements credentials.Provider.
func (c *chain) IsExpired() bool { return c.current == nil || c.current.IsExpired() }
