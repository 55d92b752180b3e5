// The client and its settings.

package z4

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"regexp"
	"sync"
	"time"
)

// defaultTimeout is long enough for a change of host and an election.
const defaultTimeout = 10 * time.Second

var readingMethod = regexp.MustCompile(`/(Get|List|Explain|Search|Wait)`)

// Config has the settings of a [Client]. The zero value takes everything from the environment.
type Config struct {
	// URL is a connection string, z4://TOKEN@host1,host2?ca=HASH, or addresses separated by commas. One address is
	// enough, because the client learns the others. The default is Z4_URL, Z4_TARGET or localhost:6355.
	URL string
	// Token is the token of a user. It is never sent without TLS. The default is Z4_TOKEN.
	Token string
	// TokenFile names a file with the token, which is read again while the program runs. The default is Z4_TOKEN_FILE.
	TokenFile string
	// CAFile names the CA to trust, in place of a hash or the CAs of the system. The default is Z4_CA_FILE.
	CAFile string
	// CertFile and KeyFile name a certificate to log in with. The defaults are Z4_CERT_FILE and Z4_KEY_FILE.
	CertFile, KeyFile string
	// Getenv reads the variables above. The default is [os.Getenv].
	Getenv func(name string) string

	// Timeout limits a call with all its retries, unless its context ends first. The default is ten seconds.
	Timeout time.Duration
	// Logger gets warnings, and the errors that end consumers. The default is [slog.Default].
	Logger *slog.Logger

	// Inject is called for each push, and writes the trace context into an empty map. That is added to the metadata of
	// all tasks that have room for it, and no "traceparent" of their own.
	Inject func(ctx context.Context, metadata map[string]string)
	// Middleware wraps the handler of each consumer, for example to continue the trace in a task's metadata.
	Middleware func(next Handler) Handler
}

// Client talks to one cluster. It is safe for concurrent use.
//
// Use one client for the whole process. Its consumers share a stream, so z4 can tell which task has caused a crash.
type Client struct {
	config Config
	hosts  *hosts

	closing    context.Context // ends when Close is called
	beginClose context.CancelFunc
	consumers  sync.WaitGroup

	warned sync.Map // the names of durations and the payload types whose misuse was logged

	mu     sync.Mutex
	worker *worker
}

// NewClient checks the settings and returns a client. It connects when it is first used.
func NewClient(config Config) (*Client, error) {
	if config.Timeout < 0 || lacksUnit(config.Timeout) {
		return nil, invalid("Timeout cannot be %v; give a duration such as 30*time.Second", config.Timeout)
	}
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	if config.Getenv == nil {
		config.Getenv = os.Getenv
	}

	target, err := newTarget(config)
	if err != nil {
		return nil, err
	}
	if _, err := target.tlsConfig(); err != nil {
		return nil, err
	}

	// Printing a client must not show its token.
	config.URL, config.Token = "", ""
	closing, beginClose := context.WithCancel(context.Background())
	return &Client{config: config, hosts: newHosts(target), closing: closing, beginClose: beginClose}, nil
}

// Close stops all consumers in good order, waits for them, and closes the connection. It always returns nil.
func (c *Client) Close() error {
	c.mu.Lock()
	c.beginClose()
	c.mu.Unlock()

	c.consumers.Wait()
	c.hosts.close()
	return nil
}

// Call makes any call of the JSON API, such as "Queues/SetPolicy". Each host describes them at /v1/openapi.json.
//
// The request and the reply pass through [encoding/json], and both may be nil. A call that changes something is
// repeated only if it is certain that nothing was done.
func (c *Client) Call(ctx context.Context, method string, request, reply any) error {
	call := call{method: method, request: request}
	if request == nil {
		call.request = object{}
	}
	if readingMethod.MatchString(method) {
		call.effect = reads
	}
	return c.do(ctx, call, reply)
}

// lacksUnit reports whether a duration was probably meant as seconds, as in Delay(5). z4 counts in milliseconds.
func lacksUnit(duration time.Duration) bool { return 0 < duration && duration < time.Millisecond }

// warnOfMissingUnit logs once for each name. It can't refuse the duration, because [time.Until] may return any value.
func (c *Client) warnOfMissingUnit(name string, duration time.Duration) {
	if !lacksUnit(duration) {
		return
	}
	if _, wasLogged := c.warned.LoadOrStore(name, true); !wasLogged {
		c.config.Logger.Warn("z4: a duration is less than a millisecond; multiply it by a unit such as time.Second",
			"option", name, "duration", duration)
	}
}

// warnOfMissingUnits checks all durations in a request.
func (c *Client) warnOfMissingUnits(fields object) {
	for name, value := range fields {
		switch value := value.(type) {
		case seconds:
			c.warnOfMissingUnit(name, value.Duration())
		case object:
			c.warnOfMissingUnits(value)
		}
	}
}
