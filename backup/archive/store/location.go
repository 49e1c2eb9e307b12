package store

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
)

// Clean returns the canonical spelling of a location: a URL of a bucket, or an absolute path. It rejects a
// location that Open cannot open on another node.
func Clean(location string) (string, error) {
	scheme, rest, isURL := strings.Cut(location, "://")
	word, _, colon := strings.Cut(location, ":")
	switch {
	case !isURL && colon && !strings.Contains(word, "/"):
		// Taken as a directory, s3:/backups would fill a disk of the nodes.
		return "", fmt.Errorf("invalid location %s: expected s3://BUCKET/PREFIX or an absolute path",
			location)
	case isURL && scheme == "s3":
		b, err := parseBucket(location)
		if err == nil {
			_, err = b.resolveEndpoint()
		}
		return b.String(), err
	case isURL && scheme == "file":
		if location = rest; strings.HasPrefix(rest, "localhost/") {
			location = strings.TrimPrefix(rest, "localhost")
		}
	case isURL:
		return "", fmt.Errorf("invalid location %s: expected a directory or s3://BUCKET/PREFIX, not %s://",
			location, scheme)
	}
	if location == "" {
		return "", errors.New("missing backup location: expected a directory or s3://BUCKET/PREFIX")
	}
	return filepath.Abs(location)
}

// IsBucket reports whether a location is in a bucket, rather than a directory.
func IsBucket(location string) bool { return strings.HasPrefix(location, "s3://") }

// Identity returns the same string for all spellings of a location. It leaves out the parameters that only
// say how to access it, and depends on neither the environment nor the file system, so all nodes agree on it.
func Identity(location string) string {
	if !IsBucket(location) {
		return filepath.Clean(strings.TrimPrefix(location, "file://"))
	}
	b, err := parseBucket(location)
	if err != nil {
		return location
	}
	b.region, b.credentials = "", ""
	if b.endpoint == amazon {
		b.endpoint = ""
	}
	return b.String()
}

const amazon = "https://s3.amazonaws.com"

// bucketURL is a parsed URL of a bucket. Parameters that it does not name are empty.
type bucketURL struct {
	name   string
	prefix string // empty, or ends with a slash

	endpoint, region, credentials string
}

func parseBucket(location string) (b bucketURL, err error) {
	u, err := url.Parse(location)
	switch {
	case err != nil:
		return b, fmt.Errorf("invalid URL %s: %w", location, err)
	case u.User != nil:
		return b, errors.New("credentials do not belong in the URL, which every node can read: set " +
			"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment of each node")
	case u.Host == "":
		return b, fmt.Errorf("missing bucket in %s: expected s3://BUCKET/PREFIX", location)
	}
	b.name = u.Host
	if b.prefix = strings.Trim(u.Path, "/"); b.prefix != "" {
		b.prefix += "/"
	}
	parameters := map[string]*string{"endpoint": &b.endpoint, "region": &b.region, "credentials": &b.credentials}
	for name, values := range u.Query() {
		to, known := parameters[name]
		if !known {
			return b, fmt.Errorf("%s: invalid parameter %q: expected endpoint, region or credentials",
				location, name)
		}
		*to = strings.TrimRight(values[0], "/")
	}
	if c := b.credentials; c != "" && c != iamCredentials && c != anonymous {
		return b, fmt.Errorf("invalid credentials=%s: expected %s or %s", c, iamCredentials, anonymous)
	}
	if b.endpoint != "" {
		e, err := parseEndpoint(b.endpoint)
		if err != nil {
			return b, err
		}
		b.endpoint = e.String()
	}
	return b, nil
}

// String returns the canonical spelling.
func (b bucketURL) String() string {
	u := url.URL{Scheme: "s3", Host: b.name, Path: strings.TrimSuffix("/"+b.prefix, "/")}
	query := url.Values{}
	for name, value := range map[string]string{
		"endpoint": b.endpoint, "region": b.region, "credentials": b.credentials,
	} {
		if value != "" {
			query.Set(name, value)
		}
	}
	u.RawQuery = strings.NewReplacer("%3A", ":", "%2F", "/").Replace(query.Encode())
	return u.String()
}

// resolveEndpoint returns the endpoint that this process uses. The variables are those of Amazon's own tools.
func (b bucketURL) resolveEndpoint() (*url.URL, error) {
	return parseEndpoint(
		cmp.Or(b.endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), amazon))
}

// parseEndpoint keeps what the client uses of an endpoint: its scheme, host and port.
func parseEndpoint(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, fmt.Errorf("invalid endpoint %q: expected a URL such as https://minio.example:9000", text)
	}
	defaultPort := ":443"
	if u.Scheme == "http" {
		defaultPort = ":80"
	}
	return &url.URL{Scheme: u.Scheme, Host: strings.TrimSuffix(strings.ToLower(u.Host), defaultPort)}, nil
}
