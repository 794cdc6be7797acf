module instar

// Go refuses to build a project that names an older version than this file does, and `module new`
// of 0.7.0 wrote this one.
go 1.26.0
