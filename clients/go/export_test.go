package ringway

// Hosts returns the addresses that the client would try.
func (c *Client) Hosts() []string { return c.hosts() }
