module piko

go 1.24
