module example.com/limiter-go

go 1.27.0

require instar v0.0.0

replace instar => ../../sdk/go
