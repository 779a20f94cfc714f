module ringway

go 1.23
