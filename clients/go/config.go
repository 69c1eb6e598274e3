package quorate

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
)

// Config says how to reach a cluster. Fields that are set override the Secret.
//
// If neither Endpoints nor SecretDir is set, the client is configured from the environment. It reads $QUORATE_ENDPOINTS
// and $QUORATE_SECRET_DIR, or else the variables that `quoratectl lock` sets for its command. However it is
// configured, a client fences its writes with $QUORATE_FENCE.
type Config struct {
	// Endpoints are URLs or HOST:PORT pairs. The latter use TLS if any TLS file or ServerName is set.
	Endpoints []string
	// SecretDir may contain the files endpoints, ca.crt, tls.crt, tls.key, username and password.
	SecretDir string
	// CAFile, CertFile and KeyFile are PEM files. Like the Secret, they are reloaded when they change.
	CAFile, CertFile, KeyFile string
	// ServerName is the name to expect in server certificates, instead of the endpoint's host.
	ServerName         string
	Username, Password string
	// Timeout limits calls whose context has no deadline, except waits for locks and events. The default is 30 s.
	Timeout time.Duration

	// Logger receives connection changes at level Info, retries at Debug, and lost leases and similar failures of
	// background work at Warn. Values and credentials are never logged. If it is nil, the client logs nothing.
	Logger *slog.Logger
	// UnaryInterceptors and StreamInterceptors run around every attempt of a call, the first one outermost.
	// Logins and health checks bypass them.
	UnaryInterceptors  []grpc.UnaryClientInterceptor
	StreamInterceptors []grpc.StreamClientInterceptor
	// DialOptions apply to every connection and to all of its traffic. Use them for a stats handler, for example.
	DialOptions []grpc.DialOption

	requiresTLS, skipsTLSCheck bool
}

// secret is a Config with the contents of its files.
type secret struct{ endpoints, ca, cert, key, username, password string }

type endpoint struct {
	address string
	secure  bool
}

// settings is a validated secret.
type settings struct {
	secret
	config  *Config
	members []endpoint
	tls     *tls.Config
}

func (c *Config) readSecret() (secret, error) {
	var failure error
	if c.SecretDir != "" {
		_, failure = os.ReadDir(c.SecretDir)
	}
	read := func(explicit, name string) string {
		if explicit == "" && c.SecretDir == "" {
			return ""
		}
		path := cmp.Or(explicit, filepath.Join(c.SecretDir, name))
		data, err := os.ReadFile(path)
		text := strings.TrimRight(strings.ReplaceAll(string(data), "\ufeff", ""), "\r\n")
		if strings.Contains(text, "\x00") {
			err = fmt.Errorf("%s is not text: save it as UTF-8", cmp.Or(explicit, name))
		} else if err == nil && (explicit != "" || name == "ca.crt") && strings.TrimSpace(text) == "" {
			// Ignoring an empty ca.crt would select plain text or the system's trust store.
			err = fmt.Errorf("%s is empty", path)
		}
		if explicit != "" || !errors.Is(err, fs.ErrNotExist) {
			failure = cmp.Or(failure, err)
		}
		return text
	}
	found := secret{
		endpoints: cmp.Or(strings.Join(c.Endpoints, ","), read("", "endpoints")),
		ca:        read(c.CAFile, "ca.crt"),
		cert:      read(c.CertFile, "tls.crt"),
		key:       read(c.KeyFile, "tls.key"),
		username:  cmp.Or(c.Username, read("", "username")),
		password:  cmp.Or(c.Password, read("", "password")),
	}
	return found, failure
}

// load returns current if no file has changed.
func (c *Config) load(current *settings) (*settings, error) {
	var previous secret
	for {
		found, err := c.readSecret()
		switch {
		case err != nil:
			return nil, err
		case current != nil && found == current.secret:
			return current, nil
		case found == previous: // Two identical consecutive reads show that all files are from one version of the Secret.
			return found.validate(c)
		}
		previous = found
	}
}

func (s secret) validate(config *Config) (*settings, error) {
	result := &settings{secret: s, config: config}
	result.tls = &tls.Config{ServerName: config.ServerName, InsecureSkipVerify: config.skipsTLSCheck}
	impliesTLS := s.ca != "" || s.cert != "" || config.ServerName != "" || config.requiresTLS || config.skipsTLSCheck
	for _, text := range strings.Fields(strings.ReplaceAll(s.endpoints, ",", " ")) {
		member, err := parseEndpoint(text, impliesTLS)
		if err != nil {
			return nil, err
		}
		result.members = append(result.members, member)
	}
	switch {
	case len(result.members) == 0:
		return nil, errors.New("no endpoints: set Endpoints, or a SecretDir with the file endpoints")
	case (s.username == "") != (s.password == ""):
		return nil, errors.New("set both username and password, or neither")
	case (s.cert == "") != (s.key == ""):
		return nil, errors.New("set both tls.crt (CertFile) and tls.key (KeyFile), or neither")
	}
	if s.ca != "" {
		result.tls.RootCAs = x509.NewCertPool()
		if !result.tls.RootCAs.AppendCertsFromPEM(normalizePEM(s.ca)) {
			return nil, errors.New("ca.crt (CAFile) contains no PEM certificate")
		}
	}
	if s.cert != "" {
		pair, err := tls.X509KeyPair(normalizePEM(s.cert), normalizePEM(s.key))
		if err != nil {
			return nil, fmt.Errorf("tls.crt (CertFile) and tls.key (KeyFile) are not a usable pair: %w", err)
		}
		result.tls.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	return result, nil
}

// normalizePEM removes indentation and separates files that were concatenated without a newline.
func normalizePEM(text string) (pem []byte) {
	for line := range strings.Lines(strings.NewReplacer("----------", "-----\n-----", "\r", "\n").Replace(text)) {
		if line = strings.TrimSpace(line); line != "" {
			pem = fmt.Appendln(pem, line)
		}
	}
	return pem
}

func parseEndpoint(text string, secure bool) (endpoint, error) {
	if strings.Contains(text, "@") {
		return endpoint{}, errors.New("an endpoint contains credentials: set Username and Password instead")
	}
	invalid := fmt.Errorf("invalid endpoint %q: write HOST:PORT, http://HOST:PORT or https://HOST:PORT", text)
	if scheme, rest, found := strings.Cut(strings.ToLower(text), "://"); found {
		if scheme != "http" && scheme != "https" {
			return endpoint{}, invalid
		}
		text, secure = rest, scheme == "https"
	}
	parsed, err := url.Parse("http://" + text)
	if err != nil || parsed.Hostname() == "" || parsed.RequestURI() != "/" {
		return endpoint{}, invalid
	}
	port := cmp.Or(parsed.Port(), "2379")
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return endpoint{}, invalid
	}
	return endpoint{net.JoinHostPort(parsed.Hostname(), port), secure}, nil
}
