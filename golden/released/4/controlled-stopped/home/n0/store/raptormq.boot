stopped 1798715455111                                          
