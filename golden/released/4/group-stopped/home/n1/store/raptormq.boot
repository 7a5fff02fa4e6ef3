stopped 1798715396287                                          
