package ringway

import "fmt"

// Version is the version of this client, which `ringway connection ls` shows.
const Version = "0.2.0"

// clientBits names this client and its version in the stream of a greeting.
var clientBits = func() uint32 {
	var major, minor, patch uint32
	_, _ = fmt.Sscanf(Version, "%d.%d.%d", &major, &minor, &patch)
	return 3<<28 | major<<24 | minor<<16 | patch<<10
}()
