//go:build !linux

package ringway

// limitSilence leaves a silent shortcut to the heartbeat.
func (c *conn) limitSilence() {}
