package router

// These constants are for the tests in package router_test.
const (
	FreshFor     = freshFor
	FreshBudget  = freshBudget
	FewGets      = fewGets
	BatchGetsMax = batchGetsMax
)
