module piko

// Go refuses a dependency that names a later version than its user, and projects created by earlier releases name this one.
go 1.24
