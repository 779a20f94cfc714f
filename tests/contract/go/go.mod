module contract

go 1.23

require ringway v0.0.0

replace ringway => ../../../clients/go
