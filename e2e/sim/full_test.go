package sim

import "flag"

// Tests of large clusters run at a size that suits CI. The figures in docs/performance.md come from their full size.
var full = flag.Bool("sim.full", false, "run the tests of large clusters at their full size")
