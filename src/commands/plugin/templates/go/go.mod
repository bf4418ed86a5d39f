module example.com/plugin

go 1.27

require piko v0.0.0

replace piko => ./sdk

tool piko/cmd/piko-build
