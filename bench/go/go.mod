module ringway-bench

go 1.23

require (
	github.com/gomodule/redigo v1.8.3
	ringway v0.0.0
)

replace ringway => ../../clients/go

// Debian's package golang-github-gomodule-redigo-dev
replace github.com/gomodule/redigo => /usr/share/gocode/src/github.com/gomodule/redigo
