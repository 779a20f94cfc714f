package ringway

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"
)

// Option is a setting of a [Client].
type Option func(*config)

// WithToken sets the token of the server or of a user. It replaces a token in the address.
// A line break at its end, as in a file, is ignored.
func WithToken(token string) Option { return func(c *config) { c.token = token } }

// WithTokenFile reads the token from a file, and replaces [WithToken]. The file is read for each
// new connection, so the token can be rotated while the program runs.
func WithTokenFile(file string) Option { return func(c *config) { c.tokenFile = file } }

// WithTLS encrypts all connections. [WithCA] and [WithClientCertificate] add to this configuration.
func WithTLS(settings *tls.Config) Option {
	return func(c *config) { c.encrypted, c.tls = true, settings.Clone() }
}

// WithCA encrypts all connections, and trusts the authorities in a PEM file instead of those of
// this host. The file is read for each new connection, so it can be renewed.
func WithCA(file string) Option { return func(c *config) { c.encrypted, c.caFile = true, file } }

// WithClientCertificate encrypts all connections, and shows the server the certificate in these
// PEM files. They are read for each new connection, so they can be renewed.
func WithClientCertificate(certificateFile, keyFile string) Option {
	return func(c *config) {
		c.encrypted, c.certificateFile, c.keyFile = true, certificateFile, keyFile
	}
}

// WithLogger sets the log for lost connections and failed jobs. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option { return func(c *config) { c.logger = logger } }

// WithConnectTimeout limits one attempt to connect and to greet. The default is 5 s.
func WithConnectTimeout(timeout time.Duration) Option {
	return func(c *config) { c.connectTimeout = timeout }
}

// WithReconnectTimeout sets how long a request waits for a server that is gone or draining, unless
// its context ends earlier. The default is 30 s. [Queue.Work] waits without a limit.
func WithReconnectTimeout(timeout time.Duration) Option {
	return func(c *config) { c.reconnectTimeout = timeout }
}

// WithDialer replaces the function that opens TCP connections, such as [net.Dialer.DialContext].
// If they lack the method CloseWrite, a held put is withdrawn only when no other one waits with it.
func WithDialer(dial func(ctx context.Context, network, address string) (net.Conn, error)) Option {
	return func(c *config) { c.dial = dial }
}

// config has the checked settings of a client.
type config struct {
	// seeds are the addresses that the user has named, each with a port.
	seeds []string

	token, tokenFile string

	encrypted                        bool
	tls                              *tls.Config
	caFile, certificateFile, keyFile string

	logger                           *slog.Logger
	connectTimeout, reconnectTimeout time.Duration

	dial func(ctx context.Context, network, address string) (net.Conn, error)
}

func newConfig(address string, options []Option) (*config, error) {
	c := &config{connectTimeout: defaultConnectTimeout, reconnectTimeout: defaultReconnectTimeout}
	if err := c.parseAddress(address); err != nil {
		return nil, err
	}
	for _, option := range options {
		option(c)
	}
	if c.logger == nil {
		c.logger = slog.Default()
	}
	if c.dial == nil {
		c.dial = new(net.Dialer).DialContext
	}
	if _, err := c.currentToken(); err != nil {
		return nil, err
	}
	if min(c.connectTimeout, c.reconnectTimeout) < time.Millisecond {
		return nil, refusal(ErrInvalidOption, "a timeout is at least 1 ms, as in 5*time.Second")
	}
	_, err := c.tlsFor(c.seeds[0])
	return c, err
}

// currentToken returns the token for a new connection.
func (c *config) currentToken() (string, error) {
	token := c.token
	if c.tokenFile != "" {
		content, err := os.ReadFile(c.tokenFile)
		if err != nil {
			return "", fmt.Errorf("ringway: reading the token: %w", err)
		}
		token = strings.TrimPrefix(string(content), "\ufeff")
	}
	token = strings.TrimRight(token, "\r\n")
	if len(token) > tokenBytesMax {
		return "", refusal(ErrInvalidOption, "a token has at most %d bytes", tokenBytesMax)
	}
	return token, nil
}

// parseAddress reads [ringway[s]://][TOKEN@]HOST[:PORT][,HOST[:PORT]...]. Its errors do not quote
// the address, which may have a token.
func (c *config) parseAddress(address string) error {
	invalid := refusal(ErrInvalidOption,
		"an address is HOST:PORT, several of them with commas, or ringways://TOKEN@HOST:PORT")
	if scheme, rest, found := strings.Cut(address, "://"); found {
		if scheme != "ringway" && scheme != "ringways" {
			return invalid
		}
		c.encrypted, address = scheme == "ringways", strings.TrimSuffix(rest, "/")
	}
	if at := strings.LastIndexByte(address, '@'); at >= 0 {
		c.token, address = address[:at], address[at+1:]
	}
	for _, seed := range strings.Split(address, ",") {
		seed = strings.TrimSpace(seed)
		host, port, err := net.SplitHostPort(seed)
		if err != nil {
			host, port = strings.Trim(seed, "[]"), defaultPort
		} else if host == "" {
			host = "localhost"
		}
		_, err = strconv.ParseUint(port, 10, 16)
		if err != nil || !isHost(host) {
			return invalid
		}
		c.seeds = append(c.seeds, net.JoinHostPort(host, port))
	}
	return nil
}

// isHost returns false for a text in which a misplaced token could reach errors and the log.
func isHost(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil || text != "" && !strings.ContainsAny(text, "/ :?#=%;&")
}

// tlsFor returns the configuration for a new connection, or nil without encryption. Addresses from
// a greeting are checked against the first name that the user has given.
func (c *config) tlsFor(address string) (*tls.Config, error) {
	if !c.encrypted {
		return nil, nil
	}
	settings := c.tls.Clone()
	if settings == nil {
		settings = &tls.Config{}
	}
	if settings.ServerName == "" {
		named := c.seeds[0]
		for _, seed := range c.seeds {
			if hostOf(seed) == hostOf(address) {
				named = seed
			}
		}
		settings.ServerName = hostOf(named)
	}
	if c.caFile != "" {
		authorities, err := os.ReadFile(c.caFile)
		if err != nil {
			return nil, fmt.Errorf("ringway: reading the authorities: %w", err)
		}
		settings.RootCAs = x509.NewCertPool()
		if !settings.RootCAs.AppendCertsFromPEM(authorities) {
			return nil, fmt.Errorf("ringway: %s has no certificate in PEM form", c.caFile)
		}
	}
	if c.certificateFile != "" || c.keyFile != "" {
		certificate, err := tls.LoadX509KeyPair(c.certificateFile, c.keyFile)
		if err != nil {
			return nil, fmt.Errorf("ringway: reading the client's certificate: %w", err)
		}
		settings.Certificates = []tls.Certificate{certificate}
	}
	return settings, nil
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // an invalid address fails when it is dialed
	return host
}
