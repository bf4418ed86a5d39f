module example.com/internal-redirect

go 1.27

require piko v0.0.0

replace piko => ../../sdk-go

tool piko/cmd/piko-build
