package router

// These constants are for the tests in package router_test.
const (
	FreshFor     = freshFor
	FreshBudget  = freshBudget
	FewGets      = fewGets
	BatchGetsMax = batchGetsMax
)

// ForwardedReadsMax is for the tests of package router_test.
const ForwardedReadsMax = forwardedReadsMax
