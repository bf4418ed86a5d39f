module example.com/probe

go 1.27

require piko v0.0.0

replace piko => ../../../plugins/sdk-go
