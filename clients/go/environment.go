package quorate

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// commandLineEndpoint is the endpoint that quoratectl uses if it is given none.
const commandLineEndpoint = "127.0.0.1:2379"

// readEnvironment fills in the fields that the caller left empty.
func (c *Config) readEnvironment(getenv func(string) string) (err error) {
	isUnderLock := strings.TrimSpace(getenv("QUORATE_FENCE")) != ""
	c.Endpoints, c.SecretDir = []string{getenv("QUORATE_ENDPOINTS")}, getenv("QUORATE_SECRET_DIR")
	if c.Endpoints[0] != "" || (c.SecretDir != "" && !isUnderLock) {
		return nil
	}

	// `quoratectl lock` passes its connection to its command in these variables.
	c.Endpoints[0] = getenv("ETCDCTL_ENDPOINTS")
	if isUnderLock && c.SecretDir == "" {
		c.Endpoints[0] = cmp.Or(c.Endpoints[0], commandLineEndpoint)
	}
	c.CAFile = cmp.Or(c.CAFile, getenv("ETCDCTL_CACERT"))
	c.CertFile = cmp.Or(c.CertFile, getenv("ETCDCTL_CERT"))
	c.KeyFile = cmp.Or(c.KeyFile, getenv("ETCDCTL_KEY"))
	c.ServerName = cmp.Or(c.ServerName, getenv("QUORATE_TLS_SERVER_NAME"))
	if c.Username == "" {
		name, password := getenv("ETCDCTL_USER"), getenv("ETCDCTL_PASSWORD")
		if password == "" {
			name, password, _ = strings.Cut(name, ":")
		}
		c.Username, c.Password = name, cmp.Or(c.Password, password)
	}
	flag := func(name string, unset bool) bool {
		value, invalid := strconv.ParseBool(cmp.Or(getenv(name), strconv.FormatBool(unset)))
		if invalid != nil {
			err = fmt.Errorf("%s is %q: set true or false", name, getenv(name))
		}
		return value
	}
	c.skipsTLSCheck = flag("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", false)
	c.requiresTLS = !flag("ETCDCTL_INSECURE_TRANSPORT", true)
	return err
}
