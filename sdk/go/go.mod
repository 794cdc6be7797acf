module instar

go 1.26.0
