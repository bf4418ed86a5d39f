module example.com/probe

go 1.24

require piko v0.0.0

replace piko => ../../../../plugins/sdk-go
