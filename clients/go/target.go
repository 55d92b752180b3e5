// Where a cluster is and how to log in: from the configuration, a connection string and the environment.
//
// Each part comes from the first of these that has it: a field of Config, a connection string in the code, a variable
// such as Z4_TOKEN, the variable Z4_URL. That last one is read only if the code names no address, so that its token
// cannot go to another cluster. No error shows a token, not even one in a string with a typing error.

package z4

import (
	"cmp"
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	defaultPort = "6355"
	urlForm     = "z4://TOKEN@host:port?ca=HASH"
)

var (
	urlPattern     = regexp.MustCompile(`(?is)^z4://(?:(.*)@)?([^?]*)\??(.*)$`)
	hashesPattern  = regexp.MustCompile(`^ca=[0-9a-fA-F]{64}(,[0-9a-fA-F]{64})*$`)
	addressPattern = regexp.MustCompile(`^(?:https?://)?([\w.-]+|\[[\w:.%]+\])(?::(\d+))?/?$`)
	privatePattern = regexp.MustCompile(`@|z4token_|z4secret_|\.eyJ`)
	tokenPattern   = regexp.MustCompile(`^[!-~]*$`)
)

// target is a cluster and the login for it.
type target struct {
	addresses                            []string
	caHashes                             []string // in lower case; empty if there is a caFile
	caFile, certFile, keyFile, tokenFile string
	isSecured                            bool

	mu          sync.Mutex
	token       string
	tokenReadAt time.Time
}

func newTarget(config Config) (*target, *Error) {
	env := config.Getenv
	t, err := parseURL(cmp.Or(config.URL, env("Z4_URL"), env("Z4_TARGET"), "localhost"))
	if err != nil {
		return nil, err
	}

	isInCode := config.URL != ""
	t.token = cmp.Or(config.Token, t.token)
	t.tokenFile = config.TokenFile
	if hasOwnToken := config.Token != "" || isInCode && t.token != ""; !hasOwnToken {
		t.token = cmp.Or(env("Z4_TOKEN"), t.token)
		t.tokenFile = cmp.Or(t.tokenFile, env("Z4_TOKEN_FILE"))
	}
	t.token = strings.TrimSpace(t.token)
	if !tokenPattern.MatchString(t.token) {
		return nil, invalid("the token contains invalid characters; copy it again")
	}

	t.caFile = config.CAFile
	if !isInCode || t.caHashes == nil {
		t.caFile = cmp.Or(t.caFile, env("Z4_CA_FILE"))
	}
	if t.caFile != "" {
		t.caHashes = nil
	}

	t.certFile, t.keyFile = config.CertFile, config.KeyFile
	if t.certFile == "" && t.keyFile == "" {
		t.certFile, t.keyFile = env("Z4_CERT_FILE"), env("Z4_KEY_FILE")
	}
	if (t.certFile == "") != (t.keyFile == "") {
		return nil, invalid("a client certificate needs CertFile and KeyFile, or Z4_CERT_FILE and Z4_KEY_FILE")
	}

	// The files are read again later, when the program may be in another folder.
	for _, file := range []*string{&t.caFile, &t.certFile, &t.keyFile, &t.tokenFile} {
		if path, err := filepath.Abs(*file); err == nil && *file != "" {
			*file = path
		}
	}
	t.isSecured = t.isSecured || cmp.Or(t.token, t.tokenFile, t.caFile, t.certFile) != ""
	return t, t.readToken()
}

func parseURL(url string) (*target, *Error) {
	hosts := strings.TrimSpace(url)
	t := &target{isSecured: strings.Contains(hosts, "https://")}

	if parts := urlPattern.FindStringSubmatch(hosts); parts != nil {
		t.token, hosts = parts[1], parts[2]
		if query := parts[3]; hashesPattern.MatchString(query) {
			t.caHashes = strings.Split(strings.ToLower(strings.TrimPrefix(query, "ca=")), ",")
			t.isSecured = true
		} else if query != "" {
			return nil, invalid("the connection string must be like %s, and each HASH has 64 hex digits", urlForm)
		}
	}

	for text := range strings.SplitSeq(hosts, ",") {
		address, err := parseAddress(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		t.addresses = append(t.addresses, address)
	}
	return t, nil
}

// parseAddress returns an address as host:port.
func parseAddress(text string) (string, *Error) {
	if privatePattern.MatchString(text) {
		return "", invalid("an address seems to contain a token; write it as %s", urlForm)
	}

	if parts := addressPattern.FindStringSubmatch(text); parts != nil {
		port := cmp.Or(parts[2], defaultPort)
		if _, err := strconv.ParseUint(port, 10, 16); err == nil {
			return net.JoinHostPort(strings.Trim(parts[1], "[]"), port), nil
		}
	}
	return "", invalid("%q is not an address; give host:port", text)
}

// currentToken returns the token for a call. Kubernetes replaces a token file long before the token expires.
func (t *target) currentToken() string {
	t.mu.Lock()
	defer t.mu.Unlock()

	if time.Since(t.tokenReadAt) > time.Second {
		// A file can be missing or empty while it is replaced. Then the next call looks again.
		_ = t.readToken()
	}
	return t.token
}

// expireToken makes the next call read the token file.
func (t *target) expireToken() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tokenReadAt = time.Time{}
}

func (t *target) readToken() *Error {
	if t.tokenFile == "" {
		return nil
	}
	data, err := readFile(t.tokenFile, "TokenFile or Z4_TOKEN_FILE")
	if err != nil {
		return err
	}

	token := strings.TrimSpace(string(data))
	if token == "" || !tokenPattern.MatchString(token) {
		return invalid("the token file must contain exactly one token")
	}
	t.token, t.tokenReadAt = token, time.Now()
	return nil
}

// readFile leaves the path out of its error, because people also give a token or a key in its place.
func readFile(path, setting string) ([]byte, *Error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, invalid("cannot read the file that %s names: %v; check the path", setting, errors.Unwrap(err))
	}
	return data, nil
}
